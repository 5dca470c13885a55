//! The messages of the Auth service. A change is answered with an
//! [`EmptyResponse`](super::EmptyResponse).

use super::ResponseHeader;
use super::define::{enumerations, message, messages};
use crate::json::Enumeration as _;

messages! {
    /// Exchanges a password for a token.
    AuthenticateRequest {
        /// The user's name.
        1 name: string,
        /// The password.
        2 password: string,
    }

    /// The response to an [`AuthenticateRequest`].
    AuthenticateResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The token for later calls.
        2 token: string,
    }

    /// Reports whether clients must authenticate.
    AuthStatusResponse {
        /// The header.
        1 header: ResponseHeader,
        /// Whether they must.
        2 enabled: bool,
        /// A number that changes with the users and roles.
        3 auth_revision as "authRevision": uint64,
    }

    /// Adds, reads or deletes a user, or changes its password.
    UserRequest {
        /// The user's name.
        1 name: string,
        /// The new password.
        2 password: string,
        /// The options of a new user.
        3 options: UserAddOptions,
    }

    /// The options of a new user.
    UserAddOptions {
        /// Whether the user can authenticate only with a certificate.
        1 no_password or "noPassword": bool,
    }

    /// Grants a role to a user, or revokes it.
    UserRoleRequest {
        /// The user's name.
        1 user or "name": string,
        /// The role's name.
        2 role: string,
    }

    /// Lists the users.
    UsersResponse {
        /// The header.
        1 header: ResponseHeader,
        /// Their names.
        2 users: repeated string,
    }

    /// Lists all roles, or those of a user.
    RolesResponse {
        /// The header.
        1 header: ResponseHeader,
        /// Their names.
        2 roles: repeated string,
    }

    /// Adds, reads or deletes a role, or grants it a permission.
    RoleRequest {
        /// The role's name.
        1 name or "role": string,
        /// The permission to grant.
        2 perm: Permission,
    }

    /// Revokes a permission of a role.
    RevokePermissionRequest {
        /// The role's name.
        1 role: string,
        /// The permission's first key.
        2 key: bytes,
        /// The end of its range.
        3 range_end or "rangeEnd": bytes,
    }

    /// Lists the permissions of a role.
    PermissionsResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The permissions.
        2 perm: repeated Permission,
    }

    /// The permission for a range of keys.
    Permission {
        /// The permitted operations.
        1 kind as "permType": enumeration("PermissionType"),
        /// The first key.
        2 key: bytes,
        /// The end of the range, as in a Range.
        3 range_end or "rangeEnd": bytes,
    }
}

enumerations! {
    /// The operations that a [`Permission`] allows.
    PermissionType {
        /// Reads.
        0 Read "READ",
        /// Writes.
        1 Write "WRITE",
        /// Both.
        2 ReadWrite "READWRITE",
    }
}
