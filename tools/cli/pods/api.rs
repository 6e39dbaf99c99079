//! Requests to the Kubernetes API, with the pod's service account.

use std::env;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringkeeper_security::http::{Client, Request, header};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

/// Time limit for each step of a request. The API server answers these small requests at once.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The length of the longest response: a list of all pods of an ensemble.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Kubernetes mounts these files in each pod whose service account may use the API.
const IDENTITY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The API, for one namespace.
pub struct Api {
    /// `host:port`.
    address: String,
    client: Client,
    namespace: String,
}

impl Api {
    /// Errors: this is no pod, or its service account may not use the API.
    pub fn in_pod() -> Result<Api, Box<dyn Error>> {
        let variable = |name| env::var(name).map_err(|_| format!("{name} is not set: this is not a pod of Kubernetes"));
        let mut roots = RootCertStore::empty();
        let authority = Path::new(IDENTITY).join("ca.crt");
        let unreadable = |error| format!("{}: {error}", authority.display());
        for certificate in CertificateDer::pem_file_iter(&authority).map_err(unreadable)? {
            roots.add(certificate.map_err(unreadable)?)?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let tls = Some(Arc::new(tls.with_root_certificates(roots).with_no_client_auth()));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        Ok(Api {
            address: if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") },
            client: Client { connect_timeout: TIMEOUT, idle_timeout: TIMEOUT, body_bytes_max: RESPONSE_BYTES_MAX, tls },
            namespace: identity("namespace")?,
        })
    }

    /// The path of a StatefulSet.
    pub fn set(&self, name: &str) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.namespace)
    }

    /// The path of a pod.
    pub fn pod(&self, name: &str) -> String {
        format!("/api/v1/namespaces/{}/pods/{name}", self.namespace)
    }

    /// The path of a ConfigMap.
    pub fn map(&self, name: &str) -> String {
        format!("/api/v1/namespaces/{}/configmaps/{name}", self.namespace)
    }

    pub fn get(&self, path: &str) -> Result<Value, Box<dyn Error>> {
        match self.find(path)? {
            Some(object) => Ok(object),
            None => Err(format!("{path} does not exist").into()),
        }
    }

    /// `None` if there is no such object.
    pub fn find(&self, path: &str) -> Result<Option<Value>, Box<dyn Error>> {
        self.request("GET", path, &Value::Null)
    }

    /// Deletes an object, unless another one has its name by now.
    pub fn delete(&self, path: &str, uid: &Value) -> Result<(), Box<dyn Error>> {
        let options = serde_json::json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}});
        self.request("DELETE", path, &options).map(drop)
    }

    /// Changes the named fields of an object.
    pub fn change(&self, path: &str, fields: &Value) -> Result<(), Box<dyn Error>> {
        self.request("PATCH", path, fields).map(drop)
    }

    /// Adds a container to a pod that runs. It does nothing if the pod has one of this name.
    pub fn add_container(&self, pod: &str, container: &Value) -> Result<(), Box<dyn Error>> {
        let fields = serde_json::json!({"spec": {"ephemeralContainers": [container]}});
        self.request("MERGE", &format!("{pod}/ephemeralcontainers"), &fields).map(drop)
    }

    /// The response, or `None` for the status 404. The method `MERGE` is a `PATCH` that adds to lists, and replaces
    /// none.
    fn request(&self, method: &str, path: &str, body: &Value) -> Result<Option<Value>, Box<dyn Error>> {
        let failed = |what: &dyn std::fmt::Display| format!("{method} {path}: {what}");
        let (status, response) = self.exchange(method, path, body).map_err(|error| failed(&error))?;
        match status {
            200..=299 => Ok(Some(response)),
            404 => Ok(None),
            _ => Err(failed(&format_args!("status {status}, {}", response["message"])).into()),
        }
    }

    fn exchange(&self, method: &str, path: &str, body: &Value) -> Result<(u16, Value), Box<dyn Error>> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (method, kind) = match method {
            "PATCH" => (method, "application/merge-patch+json"),
            "MERGE" => ("PATCH", "application/strategic-merge-patch+json"),
            _ => (method, "application/json"),
        };
        // The token is read each time, because Kubernetes replaces it every hour.
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::AUTHORIZATION, format!("Bearer {}", identity("token")?))
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, kind)
            .header(header::CONTENT_LENGTH, body.len());
        let response = self.client.send(&self.address, request.body([body.into_bytes()])?)?;
        Ok((response.status().as_u16(), serde_json::from_slice(response.body()).unwrap_or(Value::Null)))
    }
}

/// One of the files that describe the pod's identity.
fn identity(file: &str) -> Result<String, String> {
    let path = Path::new(IDENTITY).join(file);
    fs::read_to_string(&path).map(|text| text.trim().to_owned()).map_err(|error| format!("{}: {error}", path.display()))
}

/// The number at the end of a pod's name: 2 for `zookeeper-2`.
pub fn number(pod: &str) -> Option<u64> {
    pod.rsplit_once('-')?.1.parse().ok()
}
