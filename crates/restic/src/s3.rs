//! Sends single requests to S3, signed with version 4 of its signatures.

use fleet_client::outbound;
use fleet_proto::v1::BackupCredentials;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, Request, Response, StatusCode, Uri,
    body::{Bytes, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};

use crate::{
    Effort, Restic,
    objects::{Action, OBJECT_BYTES_MAX},
};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Region of a server that names none.
const DEFAULT_REGION: &str = "us-east-1";
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

/// Escapes a part of a path, as signatures demand.
fn escaped(part: &str) -> String {
    let escape = |byte: u8| -> String {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => char::from(byte).into(),
            false => format!("%{byte:02X}"),
        }
    };
    part.bytes().map(escape).collect()
}

/// Returns the text of the first XML element with this name, unless the text is empty.
fn element(xml: &[u8], name: &str) -> Option<String> {
    let rest: &str = str::from_utf8(xml).ok()?.split_once(&format!("<{name}"))?.1;
    let text: &str = rest.split_once('>')?.1.split_once('<')?.0;
    let is_word: bool = text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    (is_word && (1..=64).contains(&text.len())).then(|| text.into())
}

struct Server<'a> {
    scheme: &'a str,
    host: String,
    region: String,
    credentials: &'a BackupCredentials,
}

impl Server<'_> {
    fn signed(
        &self,
        method: Method,
        target: &str,
        body: &[u8],
    ) -> Result<Request<Full<Bytes>>, Error> {
        let hash = |bytes: &[u8]| -> String { const_hex::encode(digest(&SHA256, bytes)) };
        let (path, query): (&str, &str) = target.split_once('?').unwrap_or((target, ""));
        let time: String = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let content: String = hash(body);
        let canonical: String = format!(
            "{method}\n{path}\n{query}\nhost:{}\nx-amz-content-sha256:{content}\n\
             x-amz-date:{time}\n\n{SIGNED_HEADERS}\n{content}",
            self.host
        );
        let scope: String = format!("{time:.8}/{}/s3/aws4_request", self.region);
        let text: String =
            format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(canonical.as_bytes()));
        let secret: Vec<u8> = format!("AWS4{}", self.credentials.s3_secret_access_key).into();
        let signature: Vec<u8> = scope.split('/').chain([&*text]).fold(secret, |key, part| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().into()
        });
        let authorization: String = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={}",
            self.credentials.s3_access_key_id,
            const_hex::encode(signature)
        );
        Ok(Request::builder()
            .method(method)
            .uri(target)
            .header("host", &self.host)
            .header("content-length", body.len())
            .header("x-amz-content-sha256", content)
            .header("x-amz-date", time)
            .header("authorization", authorization)
            .body(Full::new(Bytes::copy_from_slice(body)))?)
    }

    async fn send(
        &self,
        method: Method,
        target: &str,
        body: &[u8],
    ) -> Result<(StatusCode, Bytes), Error> {
        let uri: Uri = format!("{}://{}/", self.scheme, self.host).parse()?;
        let (mut sender, connection): (http1::SendRequest<Full<Bytes>>, _) =
            http1::handshake(TokioIo::new(outbound::connect(&uri).await?)).await?;
        // The task ends with the runtime of `act`.
        tokio::spawn(connection);
        let answer: Response<Incoming> =
            sender.send_request(self.signed(method, target, body)?).await?;
        let status: StatusCode = answer.status();
        Ok((status, Limited::new(answer.into_body(), OBJECT_BYTES_MAX).collect().await?.to_bytes()))
    }

    /// Sets the region of a bucket, which the server tells if the operator has named none.
    async fn locate(&mut self, bucket: &str) -> Result<(), Error> {
        if self.region.is_empty() {
            self.region = DEFAULT_REGION.into();
            let xml: Bytes = self.send(Method::GET, &format!("/{bucket}?location="), &[]).await?.1;
            if let Some(region) = element(&xml, "LocationConstraint").or(element(&xml, "Region")) {
                self.region = region;
            }
        }
        if self.host == "s3.amazonaws.com" {
            self.host = format!("s3.{}.amazonaws.com", self.region);
        }
        Ok(())
    }
}

async fn exchange(
    restic: &Restic,
    path: &str,
    action: Action<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let url: &str = restic.text.strip_prefix("s3:").unwrap_or_default();
    let (scheme, rest): (&str, &str) = url.split_once("://").unwrap_or(("https", url));
    let (host, folder): (&str, &str) = rest.split_once('/').unwrap_or_default();
    let parts: Vec<String> =
        folder.split('/').chain(path.split('/')).filter(|it| !it.is_empty()).map(escaped).collect();
    let credentials: &BackupCredentials = &restic.credentials;
    let mut server: Server<'_> =
        Server { scheme, host: host.into(), region: credentials.s3_region.clone(), credentials };
    server.locate(&parts[0]).await?;
    let (method, body): (Method, &[u8]) = match action {
        Action::Find => (Method::HEAD, &[]),
        Action::Read => (Method::GET, &[]),
        Action::Write(body) => (Method::PUT, body),
        Action::Remove => (Method::DELETE, &[]),
    };
    match server.send(method, &format!("/{}", parts.join("/")), body).await? {
        (status, content) if status.is_success() => Ok(Some(content.into())),
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (status, xml) => {
            Err(format!("S3 answers {status} {}", element(&xml, "Code").unwrap_or_default()).into())
        }
    }
}

/// Acts on an object. Returns none if the object does not exist. This blocks.
pub(crate) fn act(
    restic: &Restic,
    path: &str,
    action: Action<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let effort: Effort = match action {
        Action::Find | Action::Remove => Effort::Probe,
        Action::Read | Action::Write(_) => Effort::Lookup,
    };
    let runtime: Runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        timeout(effort.limit(), Box::pin(exchange(restic, path, action))).await?
    })
}
