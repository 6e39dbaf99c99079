//! Downloads a URL, with a timeout and a size limit.
//!
//! Only URLs in certificates signed by a CA of the truststore are used, so untrusted clients cannot make this server
//! connect to other hosts.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{
    CONTENT_TYPE, DATE, ETAG, HOST, HeaderMap, IF_MODIFIED_SINCE, IF_NONE_MATCH, LAST_MODIFIED, LOCATION,
};
use hyper::{Method, Request, StatusCode, Uri};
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

/// A downloaded file.
pub struct Fetched {
    pub body: Vec<u8>,
    /// The headers with which a later request gets the file only if it has changed.
    pub conditions: HeaderMap,
}

/// Downloads a list, or sends `request` to an OCSP responder. `None` if the file has not changed since the download
/// with these `conditions`. Errors with the reason.
pub async fn fetch(address: &str, request: Option<&[u8]>, conditions: &HeaderMap) -> Result<Option<Fetched>, String> {
    let fetched = match address.get(..5) {
        Some(scheme) if scheme.eq_ignore_ascii_case("file:") => {
            let path = address[5..].trim_start_matches("//").to_owned();
            let body = files::read_in_background(path.into()).await?;
            return Ok(Some(Fetched { body, conditions: HeaderMap::new() }));
        }
        _ => timeout(FETCH_MAX, follow(address, request, conditions)).await,
    };
    fetched.unwrap_or_else(|_| Err(format!("it did not answer within {FETCH_MAX:?}")))
}

async fn follow(address: &str, request: Option<&[u8]>, conditions: &HeaderMap) -> Result<Option<Fetched>, String> {
    let mut address = address.to_owned();
    for _ in 0..=REDIRECTS_MAX {
        match fetch_once(&address, request, conditions).await? {
            Download::Done(fetched) => return Ok(fetched),
            Download::Elsewhere(next) => address = next,
        }
    }
    Err(format!("it redirects more than {REDIRECTS_MAX} times"))
}

enum Download {
    Done(Option<Fetched>),
    Elsewhere(String),
}

async fn fetch_once(address: &str, body: Option<&[u8]>, conditions: &HeaderMap) -> Result<Download, String> {
    let uri: Uri = address.parse().map_err(|_| "it is not a valid address".to_owned())?;
    let authority = match uri.authority() {
        Some(authority) if uri.scheme_str() == Some("http") => authority,
        _ => return Err("only addresses with http: and file: are supported".to_owned()),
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
    let mut request = request.body(body).map_err(text)?;
    request.headers_mut().extend(conditions.clone());
    let answer = async {
        let response = sender.send_request(request).await.map_err(text)?;
        let status = response.status();
        if status == StatusCode::NOT_MODIFIED && !conditions.is_empty() {
            return Ok(Download::Done(None));
        }
        if status.is_redirection()
            && let Some(next) = response.headers().get(LOCATION)
        {
            return next.to_str().map(|next| Download::Elsewhere(resolved(&uri, next))).map_err(text);
        }
        if !status.is_success() {
            return Err(format!("it answers {status}"));
        }
        let conditions = conditions_of(response.headers());
        let body = Limited::new(response.into_body(), CRL_BYTES_MAX).collect().await.map_err(text)?;
        Ok(Download::Done(Some(Fetched { body: body.to_bytes().to_vec(), conditions })))
    };
    // The connection must be driven while the answer is awaited, and ends with it.
    let drive_connection = async {
        drop(connection.await);
        future::pending().await
    };
    future::or(answer, drive_connection).await
}

/// See [`Fetched::conditions`]. A file of this very second may change again with the same time, and many servers make
/// their `ETag` from that time. So it gets none (RFC 9110, section 8.8.2.2).
fn conditions_of(response: &HeaderMap) -> HeaderMap {
    let is_new = response.get(LAST_MODIFIED).is_some_and(|modified| Some(modified) == response.get(DATE));
    if is_new {
        return HeaderMap::new();
    }
    let pairs = [(IF_NONE_MATCH, ETAG), (IF_MODIFIED_SINCE, LAST_MODIFIED)].into_iter();
    pairs.filter_map(|(condition, validator)| Some((condition, response.get(validator)?.clone()))).collect()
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
