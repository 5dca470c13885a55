//! The users and roles of the Auth service, on top of kvorum's users.
//!
//! An etcd user is a kvorum user. A role is a disabled user whose name has [`ROLE_PREFIX`]. The
//! role `root` also makes its users administrators. Authentication is enabled while the other ports
//! need it, unless a rule of the `default` user decides that for the etcd port alone.

use kvorum_commands::acl::{DEFAULT, EtcdUse, Grant, ROLE_PREFIX, ROOT_ROLE, User};
use kvorum_core::Instant;
use kvorum_etcd::Error;
use kvorum_etcd::messages::{
    AuthStatusResponse, EmptyResponse, Permission, PermissionType, PermissionsResponse,
    RevokePermissionRequest, RoleRequest, RolesResponse, UserRequest, UserRoleRequest,
    UsersResponse,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};

use crate::frontends::etcd::queue::{Queue, Reply};
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{
    Advanced, Context, Response, Step, Task, task, with_same_users,
};
use crate::service::{ACCEPTED, Host, Unhashed, sha256};

/// The user that etcd requires before it enables authentication.
const ROOT_USER: &str = "root";

/// The rules that the role `root` adds.
const ADMINISTRATOR: [&str; 3] = ["allkeys", "allchannels", "allcommands"];

fn set_user<R: AsRef<[u8]>>(name: &str, rules: impl IntoIterator<Item = R>) -> Words {
    let rules = rules.into_iter().map(|rule| rule.as_ref().to_vec());
    [b"SETUSER".to_vec(), name.into()].into_iter().chain(rules).collect()
}

fn user<'t>(host: &'t Host<'_>, name: &str) -> Result<&'t User, Error> {
    host.users().get(name).filter(|_| !name.starts_with(ROLE_PREFIX)).ok_or(Error::UserNotFound)
}

fn role_user(role: &str) -> String {
    [ROLE_PREFIX, role].concat()
}

fn grants_of<'t>(host: &'t Host<'_>, role: &str) -> Result<&'t [Grant], Error> {
    let stored = host.users().get(&role_user(role));
    stored.map(|it| it.etcd().grants()).ok_or(Error::RoleNotFound)
}

fn has_role(user: &User, role: &str) -> bool {
    user.etcd().roles().iter().any(|it| it == role)
}

/// Refuses a change that would take away `root` while authentication is enabled, if it `does`.
fn protect_root(host: &Host<'_>, does: bool) -> Result<(), Error> {
    let is_enabled = host.users().etcd_needs_login();
    if does && is_enabled { Err(Error::InvalidAuthManagement) } else { Ok(()) }
}

/// Responds with the result of `read` after a barrier. Only an administrator may make the call,
/// unless it `is_own`: about the caller or one of its roles.
fn read<R: Response>(
    context: &mut Context<'_, '_>,
    is_own: impl Fn(&Host<'_>, &str) -> bool + 'static,
    read: impl Fn(&Host<'_>) -> Result<R, Error> + 'static,
) -> Advanced {
    context.after_barrier(task(move |context| {
        if !is_own(context.host, context.caller.access()?.user()) {
            context.authorize_administrator()?;
        }
        context.respond(read(context.host)?)
    }))
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort_unstable();
    names
}

// Authentication

pub fn status(context: &mut Context<'_, '_>) -> Advanced {
    context.after_barrier(task(|context| {
        let enabled = context.host.users().etcd_needs_login();
        // Clients store it as a signed number.
        let auth_revision = context.host.node().replicated().users_print() >> 1;
        context.respond(AuthStatusResponse { header: None, enabled, auth_revision })
    }))
}

pub fn enable(context: &mut Context<'_, '_>) -> Advanced {
    // As in etcd, any client may end the open access.
    let check = |context: &mut Context<'_, '_>| match context.host.users().is_etcd_open() {
        true if !context.host.users().allows_anonymous() => Ok(()),
        _ => context.check_administrator(),
    };
    change_if(check, context, DEFAULT, |host| {
        if host.users().etcd_needs_login() {
            return Ok(Words::new());
        }
        if !has_role(user(host, ROOT_USER).map_err(|_| Error::RootUserNotFound)?, ROOT_ROLE) {
            return Err(Error::RootRoleNotFound.into());
        }
        if host.users().allows_anonymous() {
            log::warn!(
                "etcd clients and administrators must now authenticate; to close the Redis keys \
                 too, run `kvorum user set --user root default off`"
            );
        }
        Ok(set_user(DEFAULT, ["etcdlogin"]))
    })
}

pub fn disable(context: &mut Context<'_, '_>) -> Advanced {
    change(context, DEFAULT, |host| {
        let users = host.users();
        if users.requires_login() {
            return Err(Status::refused(
                "this node requires authentication; remove --require-login",
            ));
        }
        Ok(match users.allows_anonymous() {
            _ if users.is_etcd_open() => Words::new(),
            true => set_user(DEFAULT, ["resetetcd", "etcd~*"]),
            false => set_user(DEFAULT, ["etcdnologin"]),
        })
    })
}

// Users

fn password_rule(password: &str) -> Result<String, Status> {
    match password.is_empty() {
        true => Err(Status::refused("the password is empty; give one, or use --no-password")),
        false => Ok(format!(">{password}")),
    }
}

pub fn add_user(context: &mut Context<'_, '_>, request: UserRequest) -> Advanced {
    let UserRequest { name, password, options } = request;
    let password = match options.is_some_and(|options| options.no_password) {
        // A user without any password would not count as an administrator.
        true => format!("#{}", sha256(&rand::random::<[u8; 32]>())),
        false => password_rule(&password)?,
    };
    change(context, &name.clone(), move |host| match host.users().get(&name) {
        _ if name.is_empty() => Err(Error::UserEmpty.into()),
        _ if name.starts_with(ROLE_PREFIX) => {
            Err(Status::refused(format_args!("names that begin with {ROLE_PREFIX} are roles")))
        }
        Some(_) => Err(Error::UserExists.into()),
        None => Ok(set_user(&name, ["on", "etcdauth", &password])),
    })
}

pub fn get_user(context: &mut Context<'_, '_>, UserRequest { name, .. }: UserRequest) -> Advanced {
    let own = name.clone();
    read(
        context,
        move |_, caller| caller == own,
        move |host| {
            Ok(RolesResponse { header: None, roles: user(host, &name)?.etcd().roles().to_vec() })
        },
    )
}

pub fn list_users(context: &mut Context<'_, '_>) -> Advanced {
    read(
        context,
        |_, _| false,
        |host| {
            let names = host.users().iter().map(|(name, _)| name);
            let users =
                sorted(names.filter(|name| *name != DEFAULT && !name.starts_with(ROLE_PREFIX)));
            Ok(UsersResponse { header: None, users })
        },
    )
}

pub fn delete_user(
    context: &mut Context<'_, '_>,
    UserRequest { name, .. }: UserRequest,
) -> Advanced {
    change(context, &name.clone(), move |host| {
        user(host, &name)?;
        protect_root(host, name == ROOT_USER)?;
        Ok(vec![b"DELUSER".to_vec(), name.clone().into()])
    })
}

pub fn change_password(context: &mut Context<'_, '_>, request: UserRequest) -> Advanced {
    let (name, password) = (request.name, password_rule(&request.password)?);
    change(context, &name.clone(), move |host| {
        user(host, &name)?;
        Ok(set_user(&name, ["resetpass", &password]))
    })
}

pub fn grant_role(context: &mut Context<'_, '_>, request: UserRoleRequest) -> Advanced {
    let UserRoleRequest { user: name, role } = request;
    change(context, &name.clone(), move |host| {
        let user = user(host, &name)?;
        if role == ROOT_ROLE && user.has_redis_rules() && !user.is_unrestricted() {
            return Err(Status::refused(
                "the role root would replace this user's Redis permissions; grant it to another \
                 user, or add the rule etcd~* with `kvorum user set`",
            ));
        }
        let further = if role == ROOT_ROLE {
            &ADMINISTRATOR[..]
        } else {
            grants_of(host, &role).map(|_| &[][..])?
        };
        Ok(set_user(&name, [&*format!("etcd+{role}")].iter().chain(further)))
    })
}

pub fn revoke_role(context: &mut Context<'_, '_>, request: UserRoleRequest) -> Advanced {
    let UserRoleRequest { user: name, role } = request;
    change(context, &name.clone(), move |host| {
        protect_root(host, name == ROOT_USER && role == ROOT_ROLE)?;
        if !has_role(user(host, &name)?, &role) {
            return Err(Error::RoleNotGranted.into());
        }
        Ok(set_user(&name, [format!("etcd-{role}")]))
    })
}

// Roles

pub fn add_role(context: &mut Context<'_, '_>, RoleRequest { name, .. }: RoleRequest) -> Advanced {
    change(context, &name.clone(), move |host| match grants_of(host, &name) {
        _ if name.is_empty() => Err(Error::RoleEmpty.into()),
        Ok(_) => Err(Error::RoleExists.into()),
        Err(_) => Ok(set_user(&role_user(&name), ["off"])),
    })
}

pub fn get_role(context: &mut Context<'_, '_>, RoleRequest { name, .. }: RoleRequest) -> Advanced {
    let own = name.clone();
    let is_own =
        move |host: &Host<'_>, caller: &str| user(host, caller).is_ok_and(|it| has_role(it, &own));
    read(context, is_own, move |host| {
        let mut perm = if name == ROOT_ROLE {
            let kind = PermissionType::ReadWrite.into();
            vec![Permission { kind, range_end: vec![0].into(), ..Permission::default() }]
        } else {
            grants_of(host, &name)?.iter().map(permission).collect()
        };
        perm.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(PermissionsResponse { header: None, perm })
    })
}

fn permission(grant: &Grant) -> Permission {
    let kind = match (grant.allows(EtcdUse::Read), grant.allows(EtcdUse::Write)) {
        (true, true) => PermissionType::ReadWrite,
        (true, false) => PermissionType::Read,
        (false, _) => PermissionType::Write,
    };
    let (key, range_end) = grant.range();
    Permission { kind: kind.into(), key: key.to_vec().into(), range_end: range_end.into() }
}

pub fn list_roles(context: &mut Context<'_, '_>) -> Advanced {
    read(
        context,
        |_, _| false,
        |host| {
            let names = host.users().iter().filter_map(|(name, _)| name.strip_prefix(ROLE_PREFIX));
            Ok(RolesResponse { header: None, roles: sorted(names) })
        },
    )
}

pub fn delete_role(
    context: &mut Context<'_, '_>,
    RoleRequest { name, .. }: RoleRequest,
) -> Advanced {
    change(context, &name.clone(), move |host| {
        protect_root(host, name == ROOT_ROLE)?;
        grants_of(host, &name)?;
        if name == ROOT_ROLE && host.users().iter().any(|(_, it)| has_role(it, ROOT_ROLE)) {
            return Err(Status::refused("the role root has users; revoke it from them first"));
        }
        Ok(vec![b"DELUSER".to_vec(), role_user(&name).into()])
    })
}

pub fn grant_permission(context: &mut Context<'_, '_>, request: RoleRequest) -> Advanced {
    let RoleRequest { name, perm } = request;
    change(context, &name.clone(), move |host| {
        let perm = perm.as_ref().ok_or(Error::PermissionNotGiven)?;
        grants_of(host, &name)?;
        let (reads, writes) =
            (perm.kind() != PermissionType::Write, perm.kind() != PermissionType::Read);
        let grant = Grant::of_range(&perm.key, &perm.range_end, reads, writes).ok_or_else(|| {
            Status::refused(
                "a permission covers one key or one prefix, without spaces and without * ? [ \\; \
                 use --prefix, or see the rules of `kvorum user set`",
            )
        })?;
        Ok(set_user(&role_user(&name), [grant.removal(), grant.rule()]))
    })
}

pub fn revoke_permission(
    context: &mut Context<'_, '_>,
    request: RevokePermissionRequest,
) -> Advanced {
    let RevokePermissionRequest { role, key, range_end } = request;
    change(context, &role.clone(), move |host| {
        let range = (&key[..], range_end.to_vec());
        let grant = grants_of(host, &role)?.iter().find(|grant| grant.range() == range);
        Ok(set_user(&role_user(&role), [grant.ok_or(Error::PermissionNotGranted)?.removal()]))
    })
}

/// The arguments of `ACL`; none if the users are already as requested.
type Words = Vec<Vec<u8>>;

/// Starts the change of a user or role. `plan` checks it against the current users, and returns its
/// command. The leader refuses that if any user has changed since, and it is then planned again.
fn change(
    context: &mut Context<'_, '_>,
    name: &str,
    plan: impl Fn(&Host<'_>) -> Result<Words, Status> + 'static,
) -> Advanced {
    change_if(|context| context.check_administrator(), context, name, plan)
}

/// Checks the permission of a call.
type Check = fn(&mut Context<'_, '_>) -> Result<(), Status>;

fn change_if(
    check: Check,
    context: &mut Context<'_, '_>,
    name: &str,
    plan: impl Fn(&Host<'_>) -> Result<Words, Status> + 'static,
) -> Advanced {
    if let Err(denied) = check(context) {
        context.audit_check(&[], Err(denied))?;
    }
    context.audit(&[name.as_bytes()], false, ACCEPTED);
    if context.host.is_split() {
        return Err(Status::refused("in a sharded store, change users with `kvorum user`"));
    }
    context.after_barrier(Box::new(Changing {
        check,
        plan,
        planned_for: None,
        admission_deadline: None,
    }))
}

struct Changing<P> {
    check: Check,
    plan: P,
    /// The fingerprint of the users, while the command is in the core.
    planned_for: Option<u64>,
    admission_deadline: Option<Instant>,
}

impl<P: Fn(&Host<'_>) -> Result<Words, Status>> Task for Changing<P> {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        let users = context.host.node().replicated().users_print();
        if let Some(planned_for) = self.planned_for {
            match context.take_reply() {
                Ok(Some(Reply::Applied(reply))) => return respond(context, &reply),
                Ok(_) => return Ok(Step::Wait),
                Err(status) if status.is_denied_or_busy() && users != planned_for => {}
                Err(status) => return Err(status),
            }
            self.planned_for = None;
        }
        (self.check)(context)?;
        let words = (self.plan)(context.host)?;
        if words.is_empty() {
            return context.respond(EmptyResponse::default());
        }
        if !context.may_log_in {
            return Ok(Step::AwaitPassword);
        }
        let words: Vec<&[u8]> =
            [&b"ACL"[..]].into_iter().chain(words.iter().map(Vec::as_slice)).collect();
        let (mut plain, mut hashed) = (Vec::new(), Vec::new());
        Call::encode(0, words.into_iter(), &mut plain);
        let call = Call::written(&plain);
        let call = match context.client.hash_passwords(context.host, call, &mut hashed) {
            Ok(with_hashes) => with_hashes.unwrap_or(call),
            Err(Unhashed::Pending) => return Ok(Step::AwaitPassword),
            Err(Unhashed::Unusable(reason)) => return Err(Status::refused(reason)),
        };
        let (command, access) = (Command::new(Op::Call(call)), context.caller.share()?);
        let submit = |queue: &mut Queue, host: &mut Host<'_>, id| {
            queue.command(host, id, |host, tag| host.write(tag, &command, with_same_users(&access)))
        };
        if let Some(step) = context.admit(&mut self.admission_deadline, submit)? {
            return Ok(step);
        }
        self.planned_for = Some(users);
        context.client.forget_hashes();
        Ok(Step::Wait)
    }
}

fn respond(context: &mut Context<'_, '_>, reply: &[u8]) -> Advanced {
    let Some(error) = reply.strip_prefix(b"-") else {
        return context.respond(EmptyResponse::default());
    };
    Err(Status::refused(String::from_utf8_lossy(error).trim_start_matches("ERR ").trim_end()))
}
