//! Downloads a URL, with a timeout and a size limit.
//!
//! Only URLs in certificates signed by a CA of the truststore are used, so untrusted clients cannot make this server
//! connect to other hosts.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, LOCATION};
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{CRL_BYTES_MAX, files};

/// Limit for a whole download. The waiting handshake has 10 s.
const FETCH_MAX: Duration = Duration::from_secs(4);
/// Greatest number of redirects.
const REDIRECTS_MAX: usize = 3;

/// Whether [`fetch`] supports the scheme of an address.
pub fn is_supported(address: &str) -> bool {
    address.get(..5).is_some_and(|scheme| ["http:", "file:"].iter().any(|known| scheme.eq_ignore_ascii_case(known)))
}

/// Downloads a list, or sends `request` to an OCSP responder. Errors with the reason.
pub async fn fetch(address: &str, request: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let fetched = match address.get(..5) {
        Some(scheme) if scheme.eq_ignore_ascii_case("file:") => {
            let path = address[5..].trim_start_matches("//").to_owned();
            return files::read_in_background(path.into()).await;
        }
        _ => timeout(FETCH_MAX, follow(address, request)).await,
    };
    fetched.unwrap_or_else(|_| Err(format!("it did not answer within {FETCH_MAX:?}")))
}

async fn follow(address: &str, request: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let mut address = address.to_owned();
    for _ in 0..=REDIRECTS_MAX {
        match ask(&address, request).await? {
            Download::Body(body) => return Ok(body),
            Download::Elsewhere(next) => address = next,
        }
    }
    Err(format!("it redirects more than {REDIRECTS_MAX} times"))
}

enum Download {
    Body(Vec<u8>),
    Elsewhere(String),
}

async fn ask(address: &str, body: Option<&[u8]>) -> Result<Download, String> {
    let uri: Uri = address.parse().map_err(|_| "it is not a valid address".to_owned())?;
    let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err("only addresses with http: and file: are supported".to_owned());
    };
    let host = authority.host().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(80))).await.map_err(text)?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(text)?;
    let place = uri.path_and_query().map_or("/", |it| it.as_str());
    let mut request = Request::builder().uri(place).header(HOST, authority.as_str());
    if body.is_some() {
        request = request.method(Method::POST).header(CONTENT_TYPE, "application/ocsp-request");
    }
    let body = Full::<Bytes>::from(Bytes::copy_from_slice(body.unwrap_or_default()));
    let request = request.body(body).map_err(text)?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(text)?;
        let status = response.status();
        if let Some(next) = response.headers().get(LOCATION).filter(|_| status.is_redirection()) {
            return next.to_str().map(|next| Download::Elsewhere(resolved(&uri, next))).map_err(text);
        }
        if !status.is_success() {
            return Err(format!("it answers {status}"));
        }
        let body = Limited::new(response.into_body(), CRL_BYTES_MAX).collect().await.map_err(text)?;
        Ok(Download::Body(body.to_bytes().to_vec()))
    };
    // The connection must be driven while the answer is awaited, and ends with it.
    let going_on = async {
        drop(connection.await);
        future::pending().await
    };
    future::or(answer, going_on).await
}

/// The whole address for a `Location`, which may leave out what it has in common with `base` (RFC 3986, section 5.2).
fn resolved(base: &Uri, location: &str) -> String {
    let host = base.authority().map_or("", |authority| authority.as_str());
    let (path, query) = location.split_once('?').map_or((location, None), |(path, query)| (path, Some(query)));
    let path = match path {
        _ if location.parse::<Uri>().is_ok_and(|uri| uri.scheme().is_some()) => return location.to_owned(),
        _ if location.starts_with("//") => return format!("http:{location}"),
        "" => base.path().to_owned(),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{}/{path}", base.path().rsplit_once('/').map_or("", |(folder, _)| folder)),
    };
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/').skip(1) {
        match name {
            "." => {}
            ".." => drop(names.pop()),
            _ => names.push(name),
        }
    }
    format!("http://{host}/{}{}", names.join("/"), query.map_or(String::new(), |query| format!("?{query}")))
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_may_leave_out_the_host() {
        let base = "http://ca.example.org:8080/lists/old.crl?v=1".parse().unwrap();
        for (location, expected) in [
            ("http://other/new.crl", "http://other/new.crl"),
            ("//other/new.crl", "http://other/new.crl"),
            ("/new.crl", "http://ca.example.org:8080/new.crl"),
            ("new.crl?v=2", "http://ca.example.org:8080/lists/new.crl?v=2"),
            ("../new.crl", "http://ca.example.org:8080/new.crl"),
            ("?v=2", "http://ca.example.org:8080/lists/old.crl?v=2"),
        ] {
            assert_eq!(resolved(&base, location), expected, "{location}");
        }
    }
}
