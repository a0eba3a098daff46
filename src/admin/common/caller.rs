//! Identifies the sender of an admin request, and checks its role.

use http::StatusCode;

use super::request_response::AdminFailure;
use crate::{
    auth::operators::{Operator, Role},
    node::Node,
};

const TOKENLESS_CALLER_NAME: &str = "(no token)";

#[derive(Clone)]
pub enum AdminCaller {
    /// A tool on this machine when no tokens are configured. It has full access.
    Local,
    Operator(Operator),
    Unauthenticated,
}

impl AdminCaller {
    pub fn require_role(&self, needed: Role) -> Result<(), AdminFailure> {
        match self {
            Self::Local => Ok(()),
            Self::Operator(operator) if operator.role.includes(needed) => Ok(()),
            Self::Operator(operator) => {
                let why =
                    format!("this token has the {} role, but this request requires the {needed} role", operator.role);
                Err(AdminFailure::new(StatusCode::FORBIDDEN, "forbidden", why))
            }
            Self::Unauthenticated => Err(AdminFailure::unauthorized()),
        }
    }

    /// False once the caller's token is revoked. Streaming responses recheck this before each chunk.
    pub fn has_valid_token(&self, node: &Node) -> bool {
        match self {
            Self::Operator(operator) => node.operators.contains(operator),
            Self::Local | Self::Unauthenticated => true,
        }
    }

    /// Role of a caller that has passed [`Self::require_role`], which an unauthenticated one never does.
    pub fn role(&self) -> Role {
        match self {
            Self::Operator(operator) => operator.role,
            Self::Local | Self::Unauthenticated => Role::Operate,
        }
    }

    /// Name of the caller in the audit log.
    pub fn name(&self) -> &str {
        match self {
            Self::Operator(operator) => &operator.name,
            Self::Local | Self::Unauthenticated => TOKENLESS_CALLER_NAME,
        }
    }
}
