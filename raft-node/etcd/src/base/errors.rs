//! Errors as etcd words them. Its clients compare the whole text.

use std::ops::{Deref, DerefMut};

use raft_node_kv::commands::{AuthFailure, Failure};
use raft_node_kv::service::Error;
use tonic::Code;

/// How a call ends. It wraps tonic's type, so that this crate can say how the errors of the store convert to it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{status}")]
pub(crate) struct Status {
    status: tonic::Status,
    /// Whether the client lacks a right, a user or a valid token.
    is_denial: bool,
}

impl Status {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Status { status: tonic::Status::new(code, message), is_denial: false }
    }

    pub(crate) fn code(&self) -> Code {
        self.status.code()
    }

    /// Appends a reason that etcd does not have.
    pub(crate) fn because(self, reason: &str) -> Self {
        Status { status: tonic::Status::new(self.code(), format!("{}: {reason}", self.message())), ..self }
    }

    pub(crate) fn is_denial(&self) -> bool {
        self.is_denial
    }
}

impl Deref for Status {
    type Target = tonic::Status;

    fn deref(&self) -> &tonic::Status {
        &self.status
    }
}

impl DerefMut for Status {
    fn deref_mut(&mut self) -> &mut tonic::Status {
        &mut self.status
    }
}

pub(crate) fn status(code: Code, text: impl std::fmt::Display) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

impl From<AuthFailure> for Status {
    fn from(failure: AuthFailure) -> Status {
        let code = match failure {
            AuthFailure::EmptyUser
            | AuthFailure::WrongPassword
            | AuthFailure::InvalidManagement
            | AuthFailure::EmptyRole
            | AuthFailure::TooLarge => Code::InvalidArgument,
            AuthFailure::InvalidToken => Code::Unauthenticated,
            AuthFailure::Denied => Code::PermissionDenied,
            AuthFailure::NotUpgraded
            | AuthFailure::NotEnabled
            | AuthFailure::UserExists
            | AuthFailure::UserNotFound
            | AuthFailure::RoleExists
            | AuthFailure::RoleNotFound
            | AuthFailure::NoRootUser
            | AuthFailure::NoRootRole
            | AuthFailure::RoleNotGranted
            | AuthFailure::PermissionNotGranted => Code::FailedPrecondition,
        };
        let is_denial = matches!(failure, AuthFailure::Denied | AuthFailure::EmptyUser | AuthFailure::InvalidToken);
        Status { is_denial, ..status(code, failure) }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        let code = match failure {
            Failure::Auth(failure) => return failure.into(),
            Failure::Malformed => Code::Internal,
            Failure::EmptyKey
            | Failure::KeyTooLong
            | Failure::KeyNotFound
            | Failure::ValueProvided
            | Failure::LeaseProvided
            | Failure::TooManyOperations
            | Failure::DuplicateKey
            | Failure::TooLarge
            | Failure::RangeTooLarge
            | Failure::TooMuchWork
            | Failure::LeaseTooLarge
            | Failure::TooManyRenewals => Code::InvalidArgument,
            Failure::Compacted | Failure::FutureRevision | Failure::TtlTooLarge => Code::OutOfRange,
            Failure::NoReader => Code::Unavailable,
            Failure::LeaseNotFound => Code::NotFound,
            Failure::Off | Failure::LeaseExists => Code::FailedPrecondition,
            Failure::ReplyTooLarge | Failure::TooManyLeases => Code::ResourceExhausted,
        };
        status(code, failure)
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let code = match error {
            Error::Refused(failure) => return failure.into(),
            Error::NoLeader | Error::Unreachable(_) | Error::TimedOut | Error::Stopped => Code::Unavailable,
            Error::Busy | Error::NoSpace => Code::ResourceExhausted,
            Error::Rejected(_) | Error::NotYet(_) => Code::FailedPrecondition,
        };
        status(code, error)
    }
}

/// The status with which the JSON gateway reports a code.
pub(crate) fn http_status(code: Code) -> hyper::StatusCode {
    use hyper::StatusCode as Http;
    match code {
        Code::Ok => Http::OK,
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => Http::BAD_REQUEST,
        Code::Cancelled => Http::REQUEST_TIMEOUT,
        Code::DeadlineExceeded => Http::GATEWAY_TIMEOUT,
        Code::NotFound => Http::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => Http::CONFLICT,
        Code::PermissionDenied => Http::FORBIDDEN,
        Code::Unauthenticated => Http::UNAUTHORIZED,
        Code::ResourceExhausted => Http::TOO_MANY_REQUESTS,
        Code::Unimplemented => Http::NOT_IMPLEMENTED,
        Code::Unavailable => Http::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => Http::INTERNAL_SERVER_ERROR,
    }
}
