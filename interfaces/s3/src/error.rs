//! `Error`: a failure with one of S3's codes.

use dunlin_client::Status;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

macro_rules! codes {
    ($($http:literal $status:ident: $($code:ident)*;)*) => {
        /// An error code of S3.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "S3 defines them")]
        pub enum Code {
            $($($code,)*)*
        }

        impl Code {
            /// Returns the HTTP status.
            pub fn http(self) -> u16 {
                match self {
                    $($(Self::$code)|* => $http,)*
                }
            }

            fn status(self) -> Status {
                match self {
                    $($(Self::$code)|* => Status::$status,)*
                }
            }
        }
    };
}

codes! {
    400 InvalidArgument: BadDigest EntityTooSmall IncompleteBody InvalidArgument InvalidBucketName
        InvalidDigest InvalidPart InvalidPartOrder InvalidRequest InvalidURI MalformedTrailerError
        MalformedXML MaxMessageLengthExceeded MetadataTooLarge RequestHeaderSectionTooLarge
        RequestTimeout XAmzContentSHA256Mismatch;
    400 InvalidKey: KeyTooLongError;
    400 Unauthenticated: AuthorizationHeaderMalformed AuthorizationQueryParametersError;
    400 ValueTooLarge: EntityTooLarge;
    403 ClockSkew: RequestTimeTooSkewed;
    403 Forbidden: AccessDenied AccessForbidden;
    403 KeyspaceFull: QuotaExceeded;
    403 Unauthenticated: InvalidAccessKeyId SignatureDoesNotMatch;
    404 NotFound: NoSuchCORSConfiguration NoSuchKey NoSuchUpload NoSuchVersion;
    404 UnknownKeyspace: NoSuchBucket;
    409 NotApplied: ConditionalRequestConflict OperationAborted;
    409 PreconditionFailed: BucketAlreadyOwnedByYou BucketNotEmpty;
    411 InvalidArgument: MissingContentLength;
    412 PreconditionFailed: PreconditionFailed;
    416 InvalidArgument: InvalidPartNumber InvalidRange;
    500 Local: InternalError;
    501 InvalidArgument: NotImplemented;
    503 Overloaded: SlowDown;
    503 Unavailable: ServiceUnavailable;
}

/// A failed call. Only after `InternalError` may a write have taken effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: {message}", status.code())]
#[non_exhaustive]
pub struct Error {
    /// S3's code.
    pub code: Code,
    /// Dunlin's code.
    pub status: Status,
    /// The cause, and the way out.
    pub message: String,
}

impl Code {
    pub(crate) fn because(self, message: impl Into<String>) -> Error {
        Error {
            code: self,
            status: self.status(),
            message: message.into(),
        }
    }
}

impl Error {
    pub(crate) fn no_such_key() -> Self {
        Code::NoSuchKey.because("the key has no value")
    }

    pub(crate) fn unsupported(what: impl std::fmt::Display) -> Self {
        Code::NotImplemented.because(format!("Dunlin does not support {what}"))
    }
}

impl From<dunlin_client::Error> for Error {
    fn from(error: dunlin_client::Error) -> Self {
        let status = error.status();
        if error.is_indefinite() {
            // The client's advice names an operation id, which S3 clients do not have.
            let message = "the request was not confirmed in time, and may still take effect";
            return Self {
                status,
                ..Code::InternalError.because(message)
            };
        }
        let code = match status {
            Status::NotFound => Code::NoSuchKey,
            Status::UnknownKeyspace => Code::NoSuchBucket,
            Status::PreconditionFailed => Code::PreconditionFailed,
            Status::InvalidKey => Code::KeyTooLongError,
            Status::InvalidArgument | Status::InvalidLevel => Code::InvalidArgument,
            Status::ValueTooLarge => Code::EntityTooLarge,
            Status::Forbidden | Status::Unauthenticated => Code::AccessDenied,
            Status::KeyspaceFull => Code::QuotaExceeded,
            Status::Overloaded | Status::TooManyRequests => Code::SlowDown,
            Status::Corruption | Status::Local | Status::BadFrame => Code::InternalError,
            _ => Code::ServiceUnavailable,
        };
        Self {
            code,
            status,
            message: error.to_string(),
        }
    }
}
