//! Asks a provider of OpenID Connect who a visitor is, by the authorization code flow with PKCE (OpenID Connect Core 1.0,
//! section 3.1; RFC 7636). The provider is discovered anew for each step, so that it can change its keys at any time.

use std::error::Error;
use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use futures::future::BoxFuture;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreGenderClaim, CoreProviderMetadata,
};
use openidconnect::{
    AdditionalClaims, AsyncHttpClient, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    HttpRequest, HttpResponse, IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, Scope, TokenResponse, UserInfoClaims,
};
use reqwest::Url;
use reqwest::redirect::Policy;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use torus_base::Foreign;
use torus_client::Failure;
use torus_client::credentials::secret_file;
use torus_dial::{Name, Role, User, fingerprint_of};
use uuid::Uuid;

use crate::options::OidcOptions;

/// Below the address of the console.
pub(crate) const CALLBACK: &str = "sso/callback";
const TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of one answer of the provider.
const ANSWER_MAX: usize = 1 << 20;

pub(crate) type Cause = Box<dyn Error + Send + Sync>;

pub(crate) struct Provider {
    issuer: IssuerUrl,
    client_id: ClientId,
    secret: Option<ClientSecret>,
    /// With a slash at its end.
    pub(crate) console: Url,
    groups_claim: String,
    scopes: Vec<Scope>,
    /// The strongest role first.
    roles: [(Role, Vec<String>); 3],
    http: Http,
}

struct Http(reqwest::Client);

/// The secret of one attempt, which only its browser keeps. All that the flow has to remember follows from it.
#[derive(Clone, Copy)]
pub(crate) struct Attempt(pub(crate) Uuid);

#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for Claims {}

impl Attempt {
    fn derive(self, purpose: &str) -> String {
        fingerprint_of(format!("{purpose} {}", self.0).as_bytes()).simple().to_string()
    }

    pub(crate) fn state(self) -> String {
        self.derive("state")
    }

    fn verifier(self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derive("verifier 1") + &self.derive("verifier 2"))
    }
}

/// Otherwise anybody on the way could vouch for users, or read their codes.
fn is_private(url: &Url) -> bool {
    let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    url.scheme() == "https" || (url.scheme() == "http" && is_local)
}

fn private_url(option: &str, text: &str) -> Result<Url, Failure> {
    let url = Url::parse(text).ok().filter(is_private);
    url.ok_or_else(|| Failure::usage(format!("{option} must be an address like https://HOST/")))
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let request = reqwest::Request::try_from(request).map_err(io::Error::other)?;
            if !is_private(request.url()) {
                return Err(io::Error::other(format!(
                    "the provider names {}, which lacks TLS",
                    request.url()
                )));
            }
            let mut answer = self.0.execute(request).await.map_err(io::Error::other)?;
            let mut response = HttpResponse::new(Vec::new());
            (*response.status_mut(), *response.headers_mut()) =
                (answer.status(), answer.headers().clone());
            while let Some(chunk) = answer.chunk().await.map_err(io::Error::other)? {
                response.body_mut().extend_from_slice(&chunk);
                if response.body().len() > ANSWER_MAX {
                    return Err(io::Error::other("the answer is larger than 1 MiB"));
                }
            }
            Ok(response)
        })
    }
}

impl Provider {
    /// Does not connect, as the daemon must start without the provider.
    pub(crate) fn new(options: &OidcOptions) -> Result<Option<Self>, Failure> {
        let Some(issuer) = &options.oidc_issuer else { return Ok(None) };
        let (Some(client_id), Some(console)) = (&options.oidc_client_id, &options.oidc_console_url)
        else {
            return Err(Failure::usage(
                "--oidc-issuer needs --oidc-client-id and --oidc-console-url",
            ));
        };
        let roles = [
            (Role::Admin, &options.oidc_admins),
            (Role::Operator, &options.oidc_operators),
            (Role::Viewer, &options.oidc_viewers),
        ];
        if roles.iter().all(|(_, groups)| groups.is_empty()) {
            return Err(Failure::usage(
                "--oidc-issuer needs a group in --oidc-admins, --oidc-operators or --oidc-viewers",
            ));
        }
        private_url("--oidc-issuer", issuer)?;
        let read = |file: &_| {
            let secret = secret_file::read(file).map_err(|error| {
                Failure::usage(format!("cannot read --oidc-secret-file: {error}"))
            })?;
            Ok::<_, Failure>(ClientSecret::new(secret.trim().to_owned()))
        };
        Ok(Some(Self {
            issuer: IssuerUrl::new(issuer.clone())?,
            client_id: ClientId::new(client_id.clone()),
            secret: options.oidc_secret_file.as_deref().map(read).transpose()?,
            console: private_url(
                "--oidc-console-url",
                &format!("{}/", console.trim_end_matches('/')),
            )?,
            scopes: options.oidc_scopes.iter().cloned().map(Scope::new).collect(),
            groups_claim: options.oidc_groups_claim.clone(),
            roles: roles.map(|(role, groups)| (role, groups.clone())),
            http: Http(
                reqwest::Client::builder()
                    .user_agent("torus")
                    .redirect(Policy::none())
                    .timeout(TIMEOUT)
                    .build()?,
            ),
        }))
    }

    async fn discover(&self) -> Result<(CoreProviderMetadata, RedirectUrl), Cause> {
        let metadata =
            CoreProviderMetadata::discover_async(self.issuer.clone(), &self.http).await?;
        Ok((metadata, RedirectUrl::from_url(self.console.join(CALLBACK)?)))
    }

    /// Where the browser logs in.
    pub(crate) async fn begin(&self, attempt: Attempt) -> Result<Url, Cause> {
        let (metadata, callback) = self.discover().await?;
        // Some providers refuse a scope that they do not know.
        let mut scopes = metadata.scopes_supported().cloned().unwrap_or_default();
        scopes.retain(|it: &Scope| ["profile", "email", &self.groups_claim].contains(&it.as_str()));
        if !self.scopes.is_empty() {
            scopes.clone_from(&self.scopes);
        }
        if !is_private(metadata.authorization_endpoint().url()) {
            return Err("the provider's page for logins lacks TLS".into());
        }
        let client = CoreClient::from_provider_metadata(metadata, self.client_id.clone(), None)
            .set_redirect_uri(callback);
        let (state, nonce) =
            (move || CsrfToken::new(attempt.state()), move || Nonce::new(attempt.derive("nonce")));
        let request = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, state, nonce)
            .add_scopes(scopes);
        Ok(request
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier()))
            .url()
            .0)
    }

    /// Who has logged in. `None` if no group of that person has a role.
    pub(crate) async fn finish(
        &self,
        attempt: Attempt,
        code: String,
    ) -> Result<Option<User>, Cause> {
        let (metadata, callback) = self.discover().await?;
        let client = CoreClient::from_provider_metadata(
            metadata,
            self.client_id.clone(),
            self.secret.clone(),
        )
        .set_redirect_uri(callback);
        let exchange = client
            .exchange_code(AuthorizationCode::new(code))?
            .set_pkce_verifier(attempt.verifier());
        let tokens = exchange.request_async(&self.http).await?;
        let token = tokens.id_token().ok_or("the provider has sent no ID token")?;
        // Zitadel names further audiences. The token must then have been issued to this client (section 3.1.3.7).
        let verifier = client.id_token_verifier().set_other_audience_verifier_fn(|_| true);
        let verified = token.claims(&verifier, &Nonce::new(attempt.derive("nonce")))?;
        if !verified
            .authorized_party()
            .map_or(verified.audiences().len() == 1, |it| *it == self.client_id)
        {
            return Err("the ID token was issued to another client".into());
        }
        let subject = verified.subject().clone();
        // It is verified now. The crate shows only the standard claims of it.
        let payload = BASE64_URL_SAFE_NO_PAD
            .decode(token.to_string().split('.').nth(1).unwrap_or_default())?;
        let mut claims: Map<String, Value> = serde_json::from_slice(&payload)?;
        // A provider may leave the claims of scopes to this endpoint (section 5.4).
        if !claims.contains_key(&self.groups_claim)
            && let Ok(request) =
                client.user_info(tokens.access_token().clone(), Some(subject.clone()))
        {
            let more: UserInfoClaims<Claims, CoreGenderClaim> =
                request.request_async(&self.http).await?;
            claims.extend(serde_json::from_value::<Map<_, _>>(serde_json::to_value(more)?)?);
        }
        let user = self.user(subject.as_str(), &claims);
        if user.is_none() {
            let groups = Foreign::new(
                claims.get(&self.groups_claim).map_or("missing".to_owned(), Value::to_string),
            );
            let names = Foreign::new(Vec::from_iter(claims.keys().map(String::as_str)).join(" "));
            tracing::info!(%groups, claims = %names, "single sign-on has refused somebody without a role");
        }
        Ok(user)
    }

    /// People may be able to choose their names at the provider, so the name ends with a hash of the subject, which identifies them.
    fn user(&self, subject: &str, claims: &Map<String, Value>) -> Option<User> {
        // With Google, which has no groups, admins list addresses.
        let is_verified = self.groups_claim != "email"
            || claims.get("email_verified") == Some(&Value::Bool(true));
        let groups = claims.get(&self.groups_claim).filter(|_| is_verified)?;
        let groups = groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice);
        let (role, _) = self
            .roles
            .iter()
            .find(|(_, named)| named.iter().any(|name| groups.iter().any(|it| it == name)))?;
        let name = ["preferred_username", "email"]
            .iter()
            .find_map(|claim| claims.get(*claim)?.as_str())
            .unwrap_or(subject);
        let hash = fingerprint_of(format!("{} {subject}", self.issuer.as_str()).as_bytes())
            .simple()
            .to_string();
        Some(User::new(Name::from_text(&format!("sso-{name:.40}-{hash:.16}")), role.clone()))
    }
}
