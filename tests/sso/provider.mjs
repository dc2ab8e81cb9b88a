// provider.mjs PORT CONSOLE: a real provider of OpenID Connect. Any password logs in, and a name like `ann+storage` has the
// group `storage`.
import { createRequire } from 'node:module';

const { Provider } = createRequire(import.meta.url)('oidc-provider');
const [port, consoleUrl] = process.argv.slice(2);

/** @type {(context: unknown, accountId: string) => object} */
function findAccount(_, accountId) {
  const [name, ...groups] = accountId.split('+');
  return { accountId, claims: () => ({ sub: accountId, preferred_username: name, groups }) };
}

new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: 'torus', client_secret: 'the secret', redirect_uris: [`${consoleUrl}/sso/callback`] }],
  claims: { profile: ['preferred_username'], groups: ['groups'] },
  pkce: { required: () => true },
  findAccount,
}).listen(Number(port), '127.0.0.1');
