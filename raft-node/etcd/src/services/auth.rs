//! The service Auth, and how a call finds its caller.

use std::sync::Arc;

use hyper::HeaderMap;
use raft_node_etcd_proto::authpb::permission::Type;
use raft_node_etcd_proto::authpb::{self};
use raft_node_etcd_proto::etcdserverpb::{self as pb, ResponseHeader};
use raft_node_kv::auth::{Auth, AuthChange, Caller, LogIn, Need, PasswordHash, Permission, ROOT, Tokens};
use raft_node_kv::commands::{AuthFailure, KeyRange};
use raft_node_kv::service::Error;
use raft_node_runtime::audit;
use raft_node_runtime::request_log::{Requester, shown_name, shown_range};
use tonic::Code;

use crate::api::{Client, Token};
use crate::base::errors::{Status, status};
use crate::base::token;
use crate::base::token::Secret;

/// The client of one call: that of its connection, or the one whom its token names. With authentication off a token is
/// ignored.
pub(crate) async fn identify(connection: Arc<Client>, headers: &HeaderMap) -> Result<Arc<Client>, Error> {
    let Some(token) = token::find(headers) else { return Ok(connection) };
    let (kv_service, token) = (connection.kv_service(), token::parse(token));
    let mut auth = kv_service.auth();
    if token.as_ref().is_some_and(|(_, index)| *index > kv_service.progress().index) {
        // The login was at another node a moment ago.
        auth = kv_service.recent_auth().await?;
    }
    let find = |auth: &Auth| {
        // Other members may issue tokens, although this one takes none.
        let digest = token.as_ref().filter(|_| connection.api.options.has_tokens)?.0.digest();
        let (tokens, now) = (kv_service.store().tokens(), Tokens::now());
        if connection.api.options.token_lifetime.is_some_and(|lifetime| tokens.is_older(&digest, lifetime, now)) {
            return None;
        }
        tokens.present(&digest, auth, connection.api.token_ttl, now)
    };
    let mut login = find(&auth);
    if login.is_none() && auth.is_used() {
        // `auth` may be older than the progress, or this node has yet to hear that authentication is off.
        auth = if auth.is_enabled() { kv_service.recent_auth().await? } else { kv_service.auth() };
        login = find(&auth);
    }
    if login.is_none() && !auth.is_enabled() {
        return Ok(connection);
    }
    let token = login.as_ref().map_or(Token::Bad, |login| Token::IssuedAt(login.index));
    Ok(Arc::new(Client { caller: login.map(|login| login.caller), token, ..Client::clone(&connection) }))
}

/// The users and roles as of now, if the client may look at them.
async fn current(client: &Client, need: impl FnOnce(&Auth) -> Need) -> Result<Arc<Auth>, Error> {
    client.kv_service().state().await?;
    let auth = client.kv_service().auth();
    auth.check(client.caller.as_ref(), &[need(&auth)])?;
    Ok(auth)
}

/// A cluster that has never had a user answers at once, with or without a majority.
async fn recent(client: &Client) -> Result<Arc<Auth>, Error> {
    let auth = client.kv_service().auth();
    if auth.is_used() { client.kv_service().recent_auth().await } else { Ok(auth) }
}

async fn change(client: &Client, change: AuthChange) -> Result<Option<ResponseHeader>, Status> {
    let description = describe(&change);
    let write = async { Ok(client.kv_service().write_auth(client.caller.as_ref(), change).await?) };
    let done = client.audited(description, write).await?;
    Ok(client.header_of(&done))
}

/// For the record of security events.
fn describe(change: &AuthChange) -> String {
    let name = |name: &str| format!("`{}`", shown_name(name));
    let range = |keys: &KeyRange| shown_range(&keys.start, &keys.end);
    match change {
        AuthChange::Enable => "authentication is enabled".to_owned(),
        AuthChange::Disable => "authentication is disabled".to_owned(),
        AuthChange::AddUser { user, .. } => format!("user {} is added", name(user)),
        AuthChange::DeleteUser { user } => format!("user {} is deleted", name(user)),
        AuthChange::SetPassword { user, .. } => format!("user {} gets a new password", name(user)),
        AuthChange::GrantRole { user, role } => format!("user {} is granted role {}", name(user), name(role)),
        AuthChange::RevokeRole { user, role } => format!("user {} loses role {}", name(user), name(role)),
        AuthChange::AddRole { role } => format!("role {} is added", name(role)),
        AuthChange::DeleteRole { role } => format!("role {} is deleted", name(role)),
        AuthChange::GrantPermission { role, keys, permission } => {
            format!("role {} is granted {permission:?} for {}", name(role), range(keys))
        }
        AuthChange::RevokePermission { role, keys } => {
            format!("role {} loses its permission for {}", name(role), range(keys))
        }
    }
}

pub(crate) async fn status_of(client: Arc<Client>, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse, Status> {
    let auth = recent(&client).await?;
    Ok(pb::AuthStatusResponse { header: client.header(), enabled: auth.is_enabled(), auth_revision: auth.revision() })
}

pub(crate) async fn authenticate(
    client: Arc<Client>,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Status> {
    let kv_service = client.kv_service();
    // A flood is refused before it costs a read.
    let place = kv_service.auth().is_enabled().then(|| client.api.passwords.enter(client.from)).transpose()?;
    let auth = recent(&client).await?;
    if !auth.is_enabled() {
        // A client that has a password then goes on without a token.
        return Err(AuthFailure::NotEnabled.into());
    }
    let refuse = || {
        audit::login_failed(Requester { user: Some(&request.name), ..client.requester() });
        AuthFailure::WrongPassword
    };
    if !client.api.options.has_tokens {
        return Err(refuse().into());
    }
    let place = place.map_or_else(|| client.api.passwords.enter(client.from), Ok)?;
    let user = auth.users().get(&request.name);
    let matches = place.matches(request.password, user.and_then(|user| user.hash.clone())).await?;
    let generation = user.filter(|_| matches).ok_or_else(refuse)?.generation;
    let secret = Secret::random();
    let login = LogIn { digest: secret.digest(), user: request.name, generation, time: Tokens::now() };
    let done = kv_service.write_auth(None, login).await?;
    Ok(pb::AuthenticateResponse { header: client.header_of(&done), token: secret.token(done.value) })
}

pub(crate) async fn enable(client: Arc<Client>, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse, Status> {
    Ok(pb::AuthEnableResponse { header: change(&client, AuthChange::Enable).await? })
}

pub(crate) async fn disable(client: Arc<Client>, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse, Status> {
    Ok(pb::AuthDisableResponse { header: change(&client, AuthChange::Disable).await? })
}

/// A hash from a client could have any cost.
async fn hash(client: &Client, password: String, hashed_password: &str) -> Result<PasswordHash, Status> {
    if !hashed_password.is_empty() {
        return Err(status(Code::InvalidArgument, "`hashedPassword` is not supported: send the password"));
    }
    client.api.passwords.enter(client.from)?.hash(password).await
}

pub(crate) async fn add_user(
    client: Arc<Client>,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Status> {
    let hash = if request.options.is_some_and(|options| options.no_password) {
        None
    } else {
        Some(hash(&client, request.password, &request.hashed_password).await?)
    };
    Ok(pb::AuthUserAddResponse { header: change(&client, AuthChange::AddUser { user: request.name, hash }).await? })
}

pub(crate) async fn change_password(
    client: Arc<Client>,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Status> {
    // As in etcd, an empty one locks the user out.
    let hash = if request.password.is_empty() && request.hashed_password.is_empty() {
        PasswordHash(String::new())
    } else {
        hash(&client, request.password, &request.hashed_password).await?
    };
    Ok(pb::AuthUserChangePasswordResponse {
        header: change(&client, AuthChange::SetPassword { user: request.name, hash }).await?,
    })
}

pub(crate) async fn delete_user(
    client: Arc<Client>,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Status> {
    Ok(pb::AuthUserDeleteResponse { header: change(&client, AuthChange::DeleteUser { user: request.name }).await? })
}

pub(crate) async fn grant_role(
    client: Arc<Client>,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Status> {
    let grant = AuthChange::GrantRole { user: request.user, role: request.role };
    Ok(pb::AuthUserGrantRoleResponse { header: change(&client, grant).await? })
}

pub(crate) async fn revoke_role(
    client: Arc<Client>,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
    let revoke = AuthChange::RevokeRole { user: request.name, role: request.role };
    Ok(pb::AuthUserRevokeRoleResponse { header: change(&client, revoke).await? })
}

pub(crate) async fn add_role(
    client: Arc<Client>,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Status> {
    Ok(pb::AuthRoleAddResponse { header: change(&client, AuthChange::AddRole { role: request.name }).await? })
}

pub(crate) async fn delete_role(
    client: Arc<Client>,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Status> {
    Ok(pb::AuthRoleDeleteResponse { header: change(&client, AuthChange::DeleteRole { role: request.role }).await? })
}

pub(crate) async fn grant_permission(
    client: Arc<Client>,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
    let given = request.perm.ok_or_else(|| status(Code::InvalidArgument, "permission not given"))?;
    let permission = match Type::try_from(given.perm_type).map_err(|_| AuthFailure::InvalidManagement)? {
        Type::Read => Permission::Read,
        Type::Write => Permission::Write,
        Type::Readwrite => Permission::ReadWrite,
    };
    let grant = AuthChange::GrantPermission {
        role: request.name,
        keys: KeyRange { start: given.key, end: given.range_end },
        permission,
    };
    Ok(pb::AuthRoleGrantPermissionResponse { header: change(&client, grant).await? })
}

pub(crate) async fn revoke_permission(
    client: Arc<Client>,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
    let revoke = AuthChange::RevokePermission {
        role: request.role,
        keys: KeyRange { start: request.key, end: request.range_end },
    };
    Ok(pb::AuthRoleRevokePermissionResponse { header: change(&client, revoke).await? })
}

pub(crate) async fn list_users(
    client: Arc<Client>,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Status> {
    let users = current(&client, |_| Need::Root).await?.users().keys().cloned().collect();
    Ok(pb::AuthUserListResponse { header: client.header(), users })
}

pub(crate) async fn list_roles(
    client: Arc<Client>,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Status> {
    let roles = current(&client, |_| Need::Root).await?.roles().keys().cloned().collect();
    Ok(pb::AuthRoleListResponse { header: client.header(), roles })
}

pub(crate) async fn get_user(
    client: Arc<Client>,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Status> {
    let is_own = client.caller.as_ref().and_then(Caller::name) == Some(&request.name);
    let auth = current(&client, |_| if is_own { Need::User } else { Need::Root }).await?;
    let user = auth.users().get(&request.name).ok_or(AuthFailure::UserNotFound)?;
    Ok(pb::AuthUserGetResponse { header: client.header(), roles: user.roles.iter().cloned().collect() })
}

pub(crate) async fn get_role(
    client: Arc<Client>,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Status> {
    let name = client.caller.as_ref().and_then(Caller::name);
    let is_own = |auth: &Auth| {
        name.and_then(|name| auth.users().get(name)).is_some_and(|user| user.roles.contains(&request.role))
    };
    let auth = current(&client, |auth| if is_own(auth) { Need::User } else { Need::Root }).await?;
    let role = auth.roles().get(&request.role).ok_or(AuthFailure::RoleNotFound)?;
    let perm = if request.role == ROOT {
        vec![authpb::Permission { perm_type: Type::Readwrite.into(), key: "".into(), range_end: KeyRange::ALL.end }]
    } else {
        let described = role.iter().map(|((start, end), permission)| {
            let kind = match permission {
                Permission::Read => Type::Read,
                Permission::Write => Type::Write,
                Permission::ReadWrite => Type::Readwrite,
            };
            authpb::Permission { perm_type: kind.into(), key: start.clone(), range_end: end.clone() }
        });
        described.collect()
    };
    Ok(pb::AuthRoleGetResponse { header: client.header(), perm })
}
