//! The expiry of the node's certificates.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::label;
use crate::host::Host;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    role: &'static str,
    subject: String,
    serial: String,
}

pub(crate) struct Certificates(Family<Labels, Gauge>);

impl Certificates {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let expiry = Family::default();
        registry.register(
            "certificate_expiry_timestamp_seconds",
            "When a certificate of this node's chain or a trusted authority expires",
            expiry.clone(),
        );
        Self(expiry)
    }

    pub(crate) fn refresh(&self, host: &Host) {
        self.0.clear();
        for certificate in host.net.certificates() {
            let (role, subject) = (certificate.role, label(certificate.subject.as_bytes()));
            let labels = Labels { role, subject, serial: certificate.serial };
            self.0.get_or_create(&labels).set(certificate.expires_unix_seconds as i64);
        }
    }
}
