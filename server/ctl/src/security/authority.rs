//! The two certificate authorities of a cluster, and the certificates that they issue.
//!
//! One CA signs the certificates of the API and of its clients, and the other those between nodes.
//! A client certificate therefore never passes as a node's.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use sprawl_core::time::WallTime;
use sprawl_io::tls::{TlsFiles, TlsMaterial};
use sprawl_server_formats::duration::wall_now;
use time::OffsetDateTime;

use super::files::NewFile;
use super::names::NodeSpec;
use crate::random;

/// The file stem of the CA for the API and its clients.
pub(super) const API_CA: &str = "ca";
/// The file stem of the CA for connections between nodes.
pub(super) const PEER_CA: &str = "peer-ca";

const CA_VALIDITY: Duration = Duration::from_secs(3_650 * 86_400);
/// The time by which a certificate is backdated, for machines whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(300);
/// The names in every node's certificate, so that tools on its own machine can reach it.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A CA with its private key.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    expires: WallTime,
}

/// Issued certificates with their keys.
pub(super) struct Issued {
    pub(super) files: Vec<NewFile>,
    pub(super) expires: WallTime,
}

impl Authority {
    /// Creates a CA, and returns it with its files `STEM.crt` and `STEM.key`.
    pub(super) fn generate(stem: &str) -> anyhow::Result<(Self, Vec<NewFile>)> {
        let expires = after(CA_VALIDITY);
        // The random part tells the CAs of two clusters apart in a trust store.
        let mut params = parameters(&format!("Sprawl {stem} {}", random::run_id()?), &[], expires)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let files = pair(stem, params.self_signed(&key)?.pem(), &key);
        Ok((Self { issuer: Issuer::new(params, key), expires }, files))
    }

    /// Reads the CA `stem` from `dir`.
    pub(super) fn load(dir: &Path, stem: &str) -> anyhow::Result<Self> {
        let cert = dir.join(format!("{stem}.crt"));
        let key = dir.join(format!("{stem}.key"));
        let files = TlsFiles { cert, key, ca: None };
        let material = TlsMaterial::load(&files)
            .context("--dir must be a directory that `sprawlctl security init` wrote")?;
        let expires = material.leaf.validity.until;
        ensure!(expires > wall_now(), "the CA in {} has expired", files.cert.display());
        let unusable = || format!("cannot sign with {}", files.key.display());
        let key = KeyPair::from_pem(&fs::read_to_string(&files.key).with_context(unusable)?);
        // The parser's error may quote the key.
        let key = key.ok().with_context(|| format!("{}: it must be in PKCS #8", unusable()))?;
        let issuer = Issuer::from_ca_cert_der(material.certified.end_entity_cert()?, key);
        Ok(Self { issuer: issuer.with_context(unusable)?, expires })
    }

    /// Issues the certificate of a client, as `clients/NAME.crt` and `clients/NAME.key`.
    pub(super) fn issue_client(&self, name: &str, validity: Duration) -> anyhow::Result<Issued> {
        let usages = [ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(&format!("clients/{name}"), name, &[], &usages, validity)
    }

    /// Issues a certificate that expires no later than the CA.
    fn issue(
        &self,
        stem: &str,
        name: &str,
        hosts: &[String],
        usages: &[ExtendedKeyUsagePurpose],
        validity: Duration,
    ) -> anyhow::Result<Issued> {
        let expires = after(validity).min(self.expires);
        let mut params = parameters(name, hosts, expires)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let files = pair(stem, params.signed_by(&key, &self.issuer)?.pem(), &key);
        Ok(Issued { files, expires })
    }
}

/// Issues both certificates of a node into `nodes/NAME/`: `api` for clients, and `peer` for nodes.
pub(super) fn issue_node(
    api_ca: &Authority,
    peer_ca: &Authority,
    node: &NodeSpec,
    validity: Duration,
) -> anyhow::Result<Issued> {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let mut hosts = node.hosts.clone();
    let local = LOCAL_HOSTS.map(str::to_owned);
    hosts.extend(local.into_iter().filter(|host| !node.hosts.contains(host)));
    let folder = node_folder(&node.name);
    let mut api =
        api_ca.issue(&format!("{folder}/api"), &node.name, &hosts, &[ServerAuth], validity)?;
    let usages = [ServerAuth, ClientAuth];
    let peer = peer_ca.issue(&format!("{folder}/peer"), &node.name, &hosts, &usages, validity)?;
    api.files.extend(peer.files);
    Ok(Issued { files: api.files, expires: api.expires.min(peer.expires) })
}

/// Returns the folder of a node's certificates, relative to the security directory.
pub(super) fn node_folder(name: &str) -> String {
    format!("nodes/{name}")
}

fn parameters(name: &str, hosts: &[String], until: WallTime) -> anyhow::Result<CertificateParams> {
    let date = |time: WallTime| -> anyhow::Result<OffsetDateTime> {
        Ok(OffsetDateTime::from_unix_timestamp(i64::try_from(time.0 / 1_000)?)?)
    };
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(wall_now())? - BACKDATE;
    params.not_after = date(until)?;
    Ok(params)
}

/// Returns the time `period` from now, in the whole seconds of X.509.
fn after(period: Duration) -> WallTime {
    WallTime((wall_now().0 / 1_000).saturating_add(period.as_secs()).saturating_mul(1_000))
}

fn pair(stem: &str, certificate: String, key: &KeyPair) -> Vec<NewFile> {
    vec![
        NewFile::public(format!("{stem}.crt"), certificate),
        NewFile::secret(format!("{stem}.key"), key.serialize_pem()),
    ]
}
