//! A CA for the certificates of test nodes.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
    SerialNumber, date_time_ymd,
};

/// Issues certificates for nodes on loopback.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: PathBuf,
    /// The serial number of each certificate, by the stem of its file.
    serials: Mutex<BTreeMap<String, u64>>,
}

impl Authority {
    /// Creates a CA and writes its certificate to `ca.pem` in `directory`.
    ///
    /// # Errors
    ///
    /// The certificate cannot be written.
    pub fn new(directory: &Path) -> anyhow::Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("ca.pem"), issuer.pem())?;
        Ok(Self { issuer, directory: directory.to_owned(), serials: Mutex::default() })
    }

    /// The CA certificate, as PEM.
    #[must_use]
    pub fn pem(&self) -> Vec<u8> {
        self.issuer.pem().into_bytes()
    }

    /// Issues a certificate that is valid for `valid` from now, and replaces the node's previous one.
    ///
    /// # Errors
    ///
    /// The certificate cannot be written.
    pub fn issue(&self, node: usize, valid: Duration) -> anyhow::Result<()> {
        #[expect(clippy::disallowed_methods, reason = "certificates use wall-clock time")]
        let until = std::time::SystemTime::now() + valid;
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned(), "localhost".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, format!("node {node}"));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = until.into();
        self.write(&format!("node-{node}"), params).map(|_| ())
    }

    /// Issues a client's certificate for a host or a URI. Returns the paths of `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    ///
    /// The certificate cannot be written.
    pub fn issue_client(&self, name: &str, san: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
        let mut params = CertificateParams::default();
        let san = if san.contains("://") {
            SanType::URI(san.try_into()?)
        } else {
            SanType::DnsName(san.try_into()?)
        };
        params.subject_alt_names = vec![san];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.write(name, params)
    }

    /// Signs a certificate. Returns the paths of `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    ///
    /// The certificate cannot be written.
    pub fn write(&self, name: &str, mut params: CertificateParams) -> anyhow::Result<(PathBuf, PathBuf)> {
        let mut serials = self.serials.lock().unwrap_or_else(PoisonError::into_inner);
        let serial = serials.values().max().map_or(1, |last| last + 1);
        serials.insert(name.to_owned(), serial);
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let [cert_path, key_path] = ["pem", "key"].map(|kind| self.directory.join(format!("{name}.{kind}")));
        // A node that reads a mismatched pair between these writes logs it and reads both files again.
        std::fs::write(&key_path, key.serialize_pem())?;
        std::fs::write(&cert_path, certificate.pem())?;
        Ok((cert_path, key_path))
    }

    /// Writes `crl.pem`, which revokes exactly the certificates with these names, such as `node-1`. Returns its path.
    ///
    /// # Errors
    ///
    /// No certificate has one of the names, or the list cannot be written.
    pub fn revoke(&self, names: &[&str]) -> anyhow::Result<PathBuf> {
        let serials = self.serials.lock().unwrap_or_else(PoisonError::into_inner);
        let mut revoked_certs = Vec::new();
        for name in names {
            let serial = serials.get(*name).ok_or_else(|| anyhow::anyhow!("no certificate {name}"))?;
            revoked_certs.push(RevokedCertParams {
                serial_number: SerialNumber::from(*serial),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            });
        }
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2040, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.directory.join("crl.pem");
        std::fs::write(&path, list.signed_by(&self.issuer)?.pem()?)?;
        Ok(path)
    }

    /// The path of the CA certificate.
    #[must_use]
    pub fn ca_path(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// The configuration that makes a node use its certificate.
    #[must_use]
    pub fn config(&self, node: usize) -> String {
        let file = |name: String| self.directory.join(name).display().to_string();
        let (cert, key) = (file(format!("node-{node}.pem")), file(format!("node-{node}.key")));
        format!("[tls]\ncert = {cert:?}\nkey = {key:?}\nca = {:?}\n", file("ca.pem".into()))
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("directory", &self.directory).finish_non_exhaustive()
    }
}
