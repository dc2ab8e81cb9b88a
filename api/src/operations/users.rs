//! The credentials of users, and the tokens that let peers join.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_client::credentials::VALID;
use torus_client::records::users::{
    CredentialsRecord, LoginRecord, TokenRecord, credentials, token,
};
use torus_client::users::{self, Grant, NewCredentials, RoleName, ledger, tokens};
use torus_client::{Code, Failure};
use torus_metadata::Privilege::{Any, Viewer};
use torus_metadata::{Command, TokenId};
use uuid::Uuid;

use crate::call::Call;
use crate::input::{Empty, Size, inputs};
use crate::operation::{Operation, Versioned, delete, get, post};
use crate::paging::{filters, lists};

/// As for `torusctl token create`.
const JOIN_TOKEN_MS: u64 = 3_600_000;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/user", "get_user", "Show whose token this is").calls(caller),
        get("/users", "list_credentials", "List the credentials that are valid")
            .like("client list")
            .like("credentials list")
            .needs(Viewer)
            .calls(list),
        post("/users", "create_credentials", "Create credentials, and a token for them")
            .like("client create")
            .like("credentials create")
            .with_secret()
            .calls(create),
        get("/users/{user}", "get_credentials", "Show credentials").needs(Viewer).shows(show),
        delete("/users/{user}", "revoke_credentials", "Make credentials and their tokens invalid")
            .like("client revoke")
            .like("credentials revoke")
            .calls(revoke),
        get(
            "/logins",
            "list_logins",
            "List the tokens of this API, and the sessions and links of the console",
        )
        .like("client logins")
        .like("credentials logins")
        .needs(Viewer)
        .calls(list_logins),
        get("/logins/{login}", "get_login", "Show a token, a session or a link")
            .needs(Viewer)
            .shows(show_login),
        delete("/logins/{login}", "revoke_login", "Make a token, a session or a link invalid")
            .like("client revoke-login")
            .like("credentials revoke-login")
            .needs(Any)
            .calls(revoke_login),
        get("/join-tokens", "list_join_tokens", "List the tokens that let peers join")
            .like("token list")
            .needs(Viewer)
            .calls(list_tokens),
        post("/join-tokens", "create_join_token", "Create a token that lets peers join")
            .like("token create")
            .with_secret()
            .calls(create_token),
        get("/join-tokens/{token}", "get_join_token", "Show a token that lets peers join")
            .needs(Viewer)
            .shows(show_token),
        delete("/join-tokens/{token}", "revoke_join_token", "Make a token invalid")
            .like("token revoke")
            .calls(revoke_token),
    ]
}

inputs! {
    struct OfUser {
        /// The ID of credentials, or the name of a user who has only one set.
        user: String,
    }

    struct OfToken {
        /// Its ID.
        token: Uuid,
    }

    struct OfLogin {
        /// Its ID.
        login: Uuid,
    }

    struct CredentialsCreation {
        name: String,
        role: RoleName,
        /// What a client may use, each like `db:rw` or `db:ro`.
        #[serde(default)]
        volumes: Vec<String>,
        /// Let a client create volumes of its own, up to this total size.
        max_size: Option<Size>,
        /// How long they and their token are valid; by default, ten years.
        ttl_ms: Option<u64>,
        /// Let them end after that time even if they are in use.
        #[serde(default)]
        fixed_end: bool,
    }

    struct JoinTokenCreation {
        /// By default, an hour.
        ttl_ms: Option<u64>,
        /// How many peers may join with it; by default, one.
        uses: Option<u32>,
    }
}

filters! {
    struct Filter {
        /// Only those of this user.
        name: Option<String>,
    }

    struct TokenFilter {}
}

lists! {
    CredentialsList { credentials: CredentialsRecord }
    Logins { logins: LoginRecord }
    JoinTokens { tokens: TokenRecord }
}

#[derive(Serialize, JsonSchema)]
struct User {
    /// The role and the name, like `operator/ann`.
    user: String,
    /// The IDs of the operations that its role may call. Some of them need more for certain fields or volumes.
    operations: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct CreatedCredentials {
    #[serde(flatten)]
    credentials: CredentialsRecord,
    /// Only the first response has it. It is null in the job, and for a repeated request.
    secret: Option<Secret>,
}

#[derive(Serialize, JsonSchema)]
struct Secret {
    /// The file for `--credentials`.
    pem: String,
    /// For this API and the console.
    token: String,
}

#[derive(Serialize, JsonSchema)]
struct CreatedJoinToken {
    #[serde(flatten)]
    token: TokenRecord,
    /// For `torusd --token`. Only the first response has it.
    secret: Option<String>,
}

impl Versioned for CredentialsRecord {
    fn version(&self) -> Value {
        json!(self.id)
    }
}

impl Versioned for LoginRecord {
    fn version(&self) -> Value {
        json!(self.id)
    }
}

impl Versioned for TokenRecord {
    fn version(&self) -> Value {
        json!(self.id)
    }
}

async fn caller(call: &Call, _: Empty, _: Empty) -> Result<User, Failure> {
    let allowed = super::all().iter().filter(|it| call.require(it.route.needs).is_ok());
    Ok(User { user: call.caller.to_string(), operations: allowed.map(|it| it.route.id).collect() })
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<CredentialsList, Failure> {
    Ok(filter
        .paging()
        .cut(ledger::list_credentials(&call.cluster, filter.name.as_deref()).await?, |it| it.id)?
        .into())
}

async fn show(call: &Call, path: OfUser, _: Empty) -> Result<CredentialsRecord, Failure> {
    match &ledger::list_credentials(&call.cluster, Some(&path.user)).await?[..] {
        [one] => Ok(one.clone()),
        [] => Err(Failure::new(Code::NotFound, "this user has no valid credentials")),
        _ => Err(Failure::new(Code::Ambiguous, "this user has several credentials")
            .with_hint("name them by their ID")),
    }
}

async fn create(
    call: &Call,
    _: Empty,
    body: CredentialsCreation,
) -> Result<CreatedCredentials, Failure> {
    let insecure = || Failure::new(Code::WrongState, "an insecure cluster has no credentials");
    let signer = call.credentials.as_ref().ok_or_else(insecure)?;
    let grants = body.volumes.iter().map(|it| it.parse::<Grant>().map_err(Failure::usage));
    let wanted = NewCredentials {
        name: body.name,
        volumes: grants.collect::<Result<_, _>>()?,
        max_size: body.max_size.map(Size::bytes).transpose()?,
        role: body.role,
        ttl: body.ttl_ms.map_or(VALID, Duration::from_millis),
        fixed_end: body.fixed_end,
        output: None,
    };
    let new = users::prepare(&call.cluster, &wanted).await?;
    let credentials = CredentialsRecord {
        fixed_end: wanted.fixed_end,
        ..credentials(&new, &call.cluster.volumes().await?)
    };
    let (id, valid_ms) = (new.id, new.expires_ms - new.created_ms);
    users::add_as(&call.cluster, new, &wanted).await?;
    let (pem, token) = signer.sign(id, valid_ms).await?;
    Ok(CreatedCredentials { credentials, secret: Some(Secret { pem, token }) })
}

#[derive(Serialize, JsonSchema)]
struct Revocation {
    /// The volumes that were open with these credentials, and are cut off.
    open_volumes: Vec<String>,
}

async fn revoke(call: &Call, path: OfUser, _: Empty) -> Result<Revocation, Failure> {
    let (id, open_volumes) = users::open_volumes(&call.cluster, &path.user).await?;
    users::revoke(&call.cluster, &id.to_string()).await.map(|_| Revocation { open_volumes })
}

async fn list_logins(call: &Call, filter: Filter, _: Empty) -> Result<Logins, Failure> {
    let found = ledger::list_logins(&call.cluster, filter.name.as_deref()).await?;
    Ok(filter.paging().cut(found, |it| it.id)?.into())
}

async fn show_login(call: &Call, path: OfLogin, _: Empty) -> Result<LoginRecord, Failure> {
    let found =
        ledger::list_logins(&call.cluster, None).await?.into_iter().find(|it| it.id == path.login);
    found.ok_or_else(|| Failure::new(Code::NotFound, "there is no valid login with this ID"))
}

async fn revoke_login(call: &Call, path: OfLogin, _: Empty) -> Result<Empty, Failure> {
    ledger::revoke_login(&call.cluster, path.login).await.map(|()| Empty {})
}

async fn list_tokens(call: &Call, filter: TokenFilter, _: Empty) -> Result<JoinTokens, Failure> {
    Ok(filter.paging().cut(ledger::list_join_tokens(&call.cluster).await?, |it| it.id)?.into())
}

async fn show_token(call: &Call, path: OfToken, _: Empty) -> Result<TokenRecord, Failure> {
    let found =
        ledger::list_join_tokens(&call.cluster).await?.into_iter().find(|it| it.id == path.token);
    found.ok_or_else(|| Failure::new(Code::NotFound, "there is no valid token with this ID"))
}

async fn create_token(
    call: &Call,
    _: Empty,
    body: JoinTokenCreation,
) -> Result<CreatedJoinToken, Failure> {
    let (ttl_ms, uses) = (body.ttl_ms.unwrap_or(JOIN_TOKEN_MS), body.uses.unwrap_or(1));
    let (secret, known) = tokens::create(&call.cluster, ttl_ms, uses).await?;
    Ok(CreatedJoinToken { token: token(&known), secret: Some(secret.to_string()) })
}

async fn revoke_token(call: &Call, path: OfToken, _: Empty) -> Result<Empty, Failure> {
    call.cluster.execute(Command::RevokeToken(TokenId(path.token))).await.map(|_| Empty {})
}
