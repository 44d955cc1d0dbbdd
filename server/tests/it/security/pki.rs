//! Certificate authorities for tests.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
};

/// A CA that writes its files into one folder.
pub(crate) struct Authority {
    /// The path of the CA's certificate.
    pub(crate) ca: String,
    stem: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its key.
pub(crate) struct Issued {
    pub(crate) cert: String,
    pub(crate) key: String,
}

impl Authority {
    pub(crate) fn new(folder: &Path, name: &str) -> Self {
        let mut params = parameters(name);
        let key = KeyPair::generate().expect("a key");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let stem = folder.join(name);
        let ca = format!("{}.crt", stem.display());
        fs::write(&ca, params.self_signed(&key).expect("a CA").pem()).expect("write the CA");
        Self { ca, stem, issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for 127.0.0.1, which a server or a client can use.
    pub(crate) fn issue(&self, name: &str) -> Issued {
        self.issue_with(name, |_| {})
    }

    /// Like `issue`, after `change` has edited the parameters.
    pub(crate) fn issue_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Issued {
        let mut params = parameters(name);
        let key_pair = KeyPair::generate().expect("a key");
        change(&mut params);
        let certificate = params.signed_by(&key_pair, &self.issuer).expect("a certificate");
        let [cert, key] = ["crt", "key"].map(|end| format!("{}-{name}.{end}", self.stem.display()));
        fs::write(&cert, certificate.pem()).expect("write the certificate");
        fs::write(&key, key_pair.serialize_pem()).expect("write the key");
        Issued { cert, key }
    }
}

fn parameters(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.use_authority_key_identifier_extension = true;
    params
}
