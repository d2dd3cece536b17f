//! Sends single requests to S3, to the same objects and with the same trust as restic.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use fleet_client::{fetch, outbound};
use fleet_proto::v1::BackupCredentials;
use hyper::{Request, Response, StatusCode, body::Bytes};
use md5::{Digest, Md5};
use percent_encoding::percent_decode_str;
use rusty_s3::{Bucket, Credentials, Method, S3Action, UrlStyle};
use tokio::{runtime::Builder, time::timeout};

use crate::{
    Effort, Restic, ResticError, messages,
    objects::{Action, OBJECT_BYTES_MAX},
};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Region of a server that names none.
const DEFAULT_REGION: &str = "us-east-1";
/// Time for which a signature is valid. S3 lets the clock of restic be wrong by as much.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// Returns the text of the first XML element with this name, unless the text is empty.
fn element<'a>(xml: &'a [u8], name: &str) -> Option<&'a str> {
    let rest = str::from_utf8(xml).ok()?.split_once(&format!("<{name}"))?.1;
    Some(rest.split_once('>')?.1.split_once('<')?.0.trim()).filter(|text| !text.is_empty())
}

/// Returns the region in the answer to `GetBucketLocation`, which may be an error.
fn region_in(xml: &[u8]) -> &str {
    let is_word = |text: &str| text.chars().all(|it| it.is_alphanumeric() || "-_".contains(it));
    match element(xml, "LocationConstraint").or(element(xml, "Region")) {
        // Amazon's oldest buckets in Ireland have this location.
        Some("EU") => "eu-west-1",
        Some(region) if region.len() <= 64 && is_word(region) => region,
        _ => DEFAULT_REGION,
    }
}

/// Returns the bucket of a location, and the beginning of the keys of the repository's objects.
fn address(location: &str, region: &str) -> Result<(Bucket, String), Error> {
    let url = location.strip_prefix("s3:").unwrap_or_default();
    // Restic decodes a location only if it has a scheme.
    let (scheme, rest) = match url.split_once("://") {
        Some((scheme, rest)) => (scheme, percent_decode_str(rest).decode_utf8()?),
        None => ("https", url.into()),
    };
    let mut parts = rest.split('/').filter(|part| !part.is_empty());
    let (host, name) = parts.next().zip(parts.next()).ok_or("the location names no bucket")?;
    let endpoint = match host {
        "s3.amazonaws.com" => format!("{scheme}://s3.{region}.amazonaws.com"),
        host => format!("{scheme}://{host}"),
    };
    // Alibaba refuses a bucket in the path.
    let is_alibaba = host.ends_with(".aliyuncs.com");
    let style = if is_alibaba { UrlStyle::VirtualHost } else { UrlStyle::Path };
    let bucket = Bucket::new(endpoint.parse()?, style, name.to_owned(), region.to_owned())?;
    Ok((bucket, parts.flat_map(|part| [part, "/"]).collect()))
}

struct Client {
    bucket: Bucket,
    prefix: String,
    key: Credentials,
    options: outbound::Options,
}

impl Client {
    fn new(restic: &Restic, region: &str) -> Result<Self, Error> {
        let BackupCredentials { s3_access_key_id, s3_secret_access_key, s3_ca, .. } =
            &restic.credentials;
        let (bucket, prefix) = address(&restic.text, region)?;
        let key = Credentials::new(s3_access_key_id, s3_secret_access_key);
        let options = outbound::Options { ca: s3_ca.clone(), ..Default::default() };
        Ok(Self { bucket, prefix, key, options })
    }

    /// Returns a client for the bucket's region, which the server tells if the operator has not.
    async fn locate(restic: &Restic) -> Result<Self, Error> {
        if !restic.credentials.s3_region.is_empty() {
            return Self::new(restic, &restic.credentials.s3_region);
        }
        let xml = Self::new(restic, DEFAULT_REGION)?.setting("location").await?;
        Self::new(restic, region_in(&xml))
    }

    async fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        body: &[u8],
    ) -> Result<Response<Bytes>, Error> {
        let mut request = Request::builder().method(A::METHOD.to_str());
        if A::METHOD == Method::Put {
            // Object Lock demands this header, and only through it the signature covers the body.
            let checksum = BASE64_STANDARD.encode(Md5::digest(body));
            request = request.header("content-md5", &checksum).header("content-length", body.len());
            action.headers_mut().insert("content-md5", checksum);
        }
        let url = action.sign(SIGNATURE_LIFETIME);
        let request = request.uri(url.as_str()).body(Bytes::copy_from_slice(body))?;
        fetch::send(request, &self.options).await?.read(OBJECT_BYTES_MAX).await
    }

    /// Returns a setting of the bucket, or the server's refusal, in XML.
    async fn setting(&self, name: &'static str) -> Result<Bytes, Error> {
        let mut action = self.bucket.get_object(Some(&self.key), "");
        action.query_mut().insert(name, "");
        Ok(self.send(action, &[]).await?.into_body())
    }

    async fn object(&self, path: &str, action: Action<'_>) -> Result<Response<Bytes>, Error> {
        let name = format!("{}{path}", self.prefix);
        let key = Some(&self.key);
        match action {
            Action::Find => self.send(self.bucket.head_object(key, &name), &[]).await,
            Action::Read => self.send(self.bucket.get_object(key, &name), &[]).await,
            Action::Write(body) => self.send(self.bucket.put_object(key, &name), body).await,
            Action::Remove => self.send(self.bucket.delete_object(key, &name), &[]).await,
        }
    }
}

/// Calls `act`, and blocks until it ends, takes too long or is cancelled.
fn with_client<T>(
    restic: &Restic,
    effort: Effort,
    act: impl AsyncFnOnce(Client) -> Result<T, Error>,
) -> Result<T, Error> {
    let work = Box::pin(async { act(Client::locate(restic).await?).await });
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let done = timeout(effort.limit(), restic.cancelled.run_until_cancelled(work)).await;
        done.map_err(|_| format!("timeout after {} s", effort.limit().as_secs()))?
            .ok_or(ResticError::Cancelled)?
    })
}

/// Acts on an object. Returns none if the object does not exist.
pub(crate) fn act(
    restic: &Restic,
    path: &str,
    action: Action<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let effort = match action {
        Action::Find | Action::Remove => Effort::Probe,
        Action::Read | Action::Write(_) => Effort::Lookup,
    };
    let answer = with_client(restic, effort, async |client| client.object(path, action).await)?;
    match answer.status() {
        status if status.is_success() => Ok(Some(answer.into_body().into())),
        StatusCode::NOT_FOUND if !matches!(action, Action::Write(_)) => Ok(None),
        status => {
            let why = element(answer.body(), "Message").or(element(answer.body(), "Code"));
            let said = format!("S3 answers {status} {}", why.unwrap_or_default());
            Err(messages::summary(&said.replace(char::is_control, " "), &restic.credentials).into())
        }
    }
}

/// Returns whether the bucket keeps the versions of deleted objects.
pub(crate) fn keeps_versions(restic: &Restic) -> Result<bool, Error> {
    with_client(restic, Effort::Probe, async |client| {
        if let Some(status) = element(&client.setting("versioning").await?, "Status") {
            return Ok(status == "Enabled");
        }
        // Many keys may not read the settings of their bucket.
        let config = client.object("config", Action::Find).await?;
        let version = config.headers().get("x-amz-version-id");
        Ok(version.is_some_and(|id| !id.is_empty() && id != "null"))
    })
}

/// Returns whether the server says that it has no such bucket.
pub(crate) fn lacks_bucket(restic: &Restic) -> Result<bool, Error> {
    with_client(restic, Effort::Probe, async |client| {
        let answer = client.object("config", Action::Read).await?;
        Ok(element(answer.body(), "Code") == Some("NoSuchBucket"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_has_the_address_that_its_provider_expects() {
        let region = region_in(b"<LocationConstraint xmlns=\"x\">EU</LocationConstraint>");
        assert_eq!(region_in(b"<LocationConstraint xmlns=\"x\"/>\n"), DEFAULT_REGION);
        for (location, expected) in [
            ("s3:s3.amazonaws.com/b", "https://s3.eu-west-1.amazonaws.com/b/config"),
            ("s3:https://oss-eu.aliyuncs.com/b/f", "https://b.oss-eu.aliyuncs.com/f/config"),
            ("s3:http://[fd00::1]:9000/b//a b/", "http://[fd00::1]:9000/b/a%20b/config"),
            ("s3:https://nas/b/a%20b", "https://nas/b/a%20b/config"),
            ("s3:nas/b/a%20b", "https://nas/b/a%2520b/config"),
        ] {
            let (bucket, prefix) = address(location, region).unwrap();
            assert_eq!(bucket.object_url(&format!("{prefix}config")).as_str(), expected);
        }
    }
}
