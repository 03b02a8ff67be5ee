//! One request of the page: its parameters, and gRPC clients that act as its sender.

use std::borrow::Cow;
use std::str::FromStr;

use axum::Router;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_rpc::{MESSAGE_LEN_MAX, error_from_status};
use latitude_types::{Error, Reason};
use tonic::{Request, Response, Status};

/// The page gives up on a request after ten seconds, and the node's own error should arrive before that.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);

pub(crate) struct Call {
    grpc: Router,
    head: Parts,
}

impl Call {
    pub(crate) fn new(grpc: Router, head: Parts) -> Self {
        Self { grpc, head }
    }

    /// The last segment of the path.
    pub(crate) fn name(&self) -> &str {
        self.head.uri.path().rsplit('/').next().unwrap_or_default()
    }

    /// A parameter of the query. Empty if it is absent.
    pub(crate) fn text(&self, name: &str) -> String {
        let mut all = form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes());
        all.find(|(key, _)| key == name)
            .map(|(_, value)| Cow::into_owned(value))
            .unwrap_or_default()
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<T, Error> {
        self.text(name)
            .parse()
            .map_err(|_| invalid(format!("the parameter `{name}` must be a number")))
    }

    /// A parameter in base64.
    pub(crate) fn bytes(&self, name: &str) -> Result<Bytes, Error> {
        let bytes = BASE64_STANDARD.decode(self.text(name));
        bytes
            .map(Bytes::from)
            .map_err(|_| invalid(format!("the parameter `{name}` must be base64")))
    }

    pub(crate) fn admin(&self) -> AdminClient<Router> {
        AdminClient::new(self.grpc.clone()).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    pub(crate) fn data(&self) -> LatitudeClient<Router> {
        LatitudeClient::new(self.grpc.clone()).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    /// A gRPC request with the connection and the credentials of this request.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut headers = axum::http::HeaderMap::new();
        headers.extend(
            self.head.headers.get(AUTHORIZATION).map(|value| (AUTHORIZATION, value.clone())),
        );
        let metadata = tonic::metadata::MetadataMap::from_headers(headers);
        let mut request = Request::from_parts(metadata, self.head.extensions.clone(), message);
        request.set_timeout(TIMEOUT);
        request
    }
}

/// The message or the error of a gRPC call.
pub(crate) fn reply<T>(result: Result<Response<T>, Status>) -> Result<T, Error> {
    result.map(Response::into_inner).map_err(|status| error_from_status(&status))
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}
