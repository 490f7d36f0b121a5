//! HTTP clients that send each request once, to its own address only.

use anyhow::{Result, anyhow};
use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Limited};
use reqwest::{Client, ClientBuilder, RequestBuilder, redirect, retry};
use rustls::{ClientConfig, RootCertStore};

/// The largest body that is buffered.
pub(super) const BODY_BYTES_MAX: usize = 64 << 20;

/// A client without proxies, redirects or retries. Only one `with_tls` loads the system's root certificates.
pub(super) fn builder(with_tls: bool) -> Result<ClientBuilder> {
    let mut roots = RootCertStore::empty();
    if with_tls {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let tls = ClientConfig::builder_with_provider(semel_runtime::tls::provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        .tls_backend_preconfigured(tls))
}

/// An HTTP/1.1 client that opens a connection for each request.
pub(super) fn unpooled(with_tls: bool) -> Result<Client> {
    Ok(builder(with_tls)?.http1_only().http1_title_case_headers().pool_max_idle_per_host(0).build()?)
}

/// Sends a request, and reads its whole response.
pub(super) async fn fetch(request: RequestBuilder) -> Result<Response<Bytes>> {
    let (head, body) = Response::<reqwest::Body>::from(request.send().await?).into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}
