//! Explains why one side of a connection has refused the certificate of the other side.
//!
//! The errors of rustls arrive inside several layers of other errors, some of which keep only the
//! text. Therefore this module looks at texts.

use std::{error::Error, iter::successors};

use tonic::Status;

/// Certificates of a cluster are valid for 20 years, so a clock is the likely cause.
const OTHER_CLOCK: &str = "the node takes the cluster's certificates for expired or not yet valid, \
                           so its clock is probably wrong: run `timedatectl` there";
const OWN_CLOCK: &str = "the calling machine takes the cluster's certificates for expired or not \
                         yet valid, so its clock is probably wrong: run `timedatectl` there";
/// The [`crate::cause`] of a call that another node of the cluster has answered.
pub const OTHER_NODE: &str = "another node than the expected one answers at this address";

/// Pairs of a part of an error of rustls, and its meaning. The first pair that fits counts.
const MEANINGS: [(&str, &str); 8] = [
    ("received fatal alert: CertificateExpired", OTHER_CLOCK),
    ("invalid peer certificate: certificate expired", OWN_CLOCK),
    ("invalid peer certificate: certificate not valid yet", OWN_CLOCK),
    ("invalid peer certificate: certificate not valid for name", OTHER_NODE),
    (
        "invalid peer certificate",
        "the machine at this address has no certificate of this cluster; it may belong to another \
         cluster, which needs another context file",
    ),
    ("received fatal alert", "the node refuses the caller's certificate"),
    ("received corrupt message", "the program at this address is no node"),
    ("tls handshake eof", "the other side closed the connection"),
];

/// Returns the meaning of a call's failure, if TLS has caused the failure.
pub(crate) fn explain(status: &Status) -> Option<&'static str> {
    let causes = successors(status.source(), |cause| (*cause).source());
    let texts: Vec<String> = causes.map(ToString::to_string).collect();
    let fits = |(part, _): &&(&str, &str)| texts.iter().any(|text| text.contains(part));
    MEANINGS.iter().find(fits).map(|(_, meaning)| *meaning)
}

/// Returns whether the called node has refused the caller's certificate because of its dates.
pub fn is_refused_by_clock(status: &Status) -> bool {
    explain(status) == Some(OTHER_CLOCK)
}

#[cfg(test)]
mod tests {
    use std::{io, time::Duration};

    use rustls::{AlertDescription, CertificateError, pki_types::UnixTime};

    use super::*;

    fn failed(error: impl Into<rustls::Error>) -> Status {
        Status::from_error(Box::new(io::Error::other(error.into())))
    }

    #[test]
    fn errors_of_rustls_name_the_clock_or_the_other_cluster() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let early = CertificateError::NotValidYetContext { time: at(1), not_before: at(2) };
        let late = CertificateError::ExpiredContext { time: at(2), not_after: at(1) };
        assert_eq!(explain(&failed(early)), Some(OWN_CLOCK));
        assert_eq!(explain(&failed(late)), Some(OWN_CLOCK));
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        assert!(is_refused_by_clock(&failed(alert)));
        for foreign in [CertificateError::UnknownIssuer, CertificateError::BadSignature] {
            assert!(explain(&failed(foreign)).unwrap().contains("another cluster"));
        }
        assert_eq!(explain(&Status::not_found("invalid peer certificate")), None);
    }
}
