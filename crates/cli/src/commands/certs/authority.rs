//! A private certificate authority: signs and revokes the certificates of nodes and clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, anyhow};
use latitude_tls::{Certificate, RevocationList};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber,
};
use time::{Duration, OffsetDateTime};

/// An authority is valid for ten years.
const DAYS: u32 = 3650;
/// A new certificate is backdated by this much, to allow for clock skew.
const BACKDATE: Duration = Duration::hours(1);

/// A certificate and its key, in PEM.
#[derive(Debug)]
pub(super) struct Pair {
    pub certificate: String,
    pub key: String,
}

/// A certificate authority.
#[derive(Debug)]
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

impl Authority {
    /// Creates a self-signed authority.
    ///
    /// # Errors
    /// If key generation fails.
    pub(super) fn create() -> Result<Pair, rcgen::Error> {
        let mut params = valid_for(CertificateParams::default(), DAYS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        // A cluster trusts two authorities during a rotation, and some TLS libraries distinguish them only by
        // name.
        let tag: Vec<u8> = key.public_key_raw().iter().rev().take(4).copied().collect();
        let name = format!("Latitude certificate authority {}", hex::encode(tag));
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.self_signed(&key)?;
        Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Loads the authority among `certificates` that matches the PEM key `key`.
    ///
    /// # Errors
    /// If the key is unusable, or matches no certificate.
    pub(super) fn read(certificates: Vec<Certificate>, key: &str) -> anyhow::Result<Self> {
        let key = KeyPair::from_pem(key).ok().context(
            "ca.key is not a usable key: it must be ECDSA, Ed25519 or RSA, in PEM and without a password",
        )?;
        let certificate = certificates
            .into_iter()
            .find(|certificate| certificate.public_key() == key.public_key_raw())
            .context("ca.key belongs to no certificate in ca.crt: name the directory of the current authority with --certs")?;
        let issuer = Issuer::from_ca_cert_der(certificate.der(), key).ok().context(
            "the subject of ca.crt is not supported: issue certificates with the tool that made it",
        )?;
        Ok(Self { issuer, certificate })
    }

    /// The authority's own certificate.
    pub(super) fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Signs a node certificate that is valid for `hosts` and for localhost.
    ///
    /// # Errors
    /// If a host is neither a name nor an address.
    pub(super) fn node(
        &self,
        name: &str,
        hosts: &[String],
        days: u32,
    ) -> Result<Pair, rcgen::Error> {
        let mut all = hosts.to_vec();
        let own = [Ipv4Addr::LOCALHOST.to_string(), Ipv6Addr::LOCALHOST.to_string()];
        all.extend(own.into_iter().chain(["localhost".to_owned()]));
        let mut params = CertificateParams::default();
        for host in all {
            let host = match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.try_into()?),
            };
            if !params.subject_alt_names.contains(&host) {
                params.subject_alt_names.push(host);
            }
        }
        let uses = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend(uses);
        self.sign(params, name, days)
    }

    /// Signs a certificate for a client.
    ///
    /// # Errors
    /// If key generation fails.
    pub(super) fn client(&self, name: &str, days: u32) -> Result<Pair, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        self.sign(params, name, days)
    }

    /// Signs the list that follows `previous`, with these serial numbers added.
    ///
    /// # Errors
    /// If the authority may not sign revocation lists.
    pub(super) fn revoke(
        &self,
        previous: &[RevocationList],
        serials: Vec<Vec<u8>>,
    ) -> anyhow::Result<RevocationList> {
        let now = OffsetDateTime::now_utc();
        let mut revoked: BTreeMap<_, _> =
            serials.into_iter().map(|serial| (serial, now.unix_timestamp())).collect();
        revoked.extend(previous.iter().flat_map(|list| list.revoked.clone()));
        let entry = |(serial, at): (Vec<u8>, i64)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial),
            revocation_time: OffsetDateTime::from_unix_timestamp(at).unwrap_or(now),
            reason_code: None,
            invalidity_date: None,
        };
        let number = previous.iter().map(|list| list.number).max().unwrap_or_default();
        let params = CertificateRevocationListParams {
            this_update: now - BACKDATE,
            next_update: now + Duration::days(DAYS.into()),
            crl_number: number.saturating_add(1).into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: self
                .certificate
                .key_id()
                .map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
        };
        let list = params.signed_by(&self.issuer).map_err(|error| match error {
            rcgen::Error::IssuerNotCrlSigner => {
                anyhow!(
                    "the authority cannot revoke certificates: ca.crt lacks the key usage cRLSign"
                )
            }
            error => anyhow!("the revocation list cannot be signed: {error}"),
        })?;
        RevocationList::from_der(list.der()).context("the new revocation list is malformed")
    }

    fn sign(&self, params: CertificateParams, name: &str, days: u32) -> Result<Pair, rcgen::Error> {
        let mut params = valid_for(params, days);
        params.key_usages.push(KeyUsagePurpose::DigitalSignature);
        // Strict verifiers, such as Python 3.13, require key identifiers. `ExplicitNoCa` adds that of the subject.
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn valid_for(mut params: CertificateParams, days: u32) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days.into());
    // The library sets a default name, which must not remain.
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
}
