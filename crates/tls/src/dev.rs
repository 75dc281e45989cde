//! Certificates for development.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::parse_x509_certificate;

use crate::names::describe;

const AUTHORITY_NAME: &str = "orchestra dev authority";

/// Paths of the files written by [`dev_certificates`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DevCertificates {
    /// The authority's certificate.
    pub ca: PathBuf,
    /// The node's certificate.
    pub cert: PathBuf,
    /// The node's key.
    pub key: PathBuf,
}

impl DevCertificates {
    /// The paths in a directory.
    #[must_use]
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            ca: directory.join("ca.pem"),
            cert: directory.join("node.pem"),
            key: directory.join("node.key"),
        }
    }

    /// The authority's key. No node needs it.
    #[must_use]
    pub fn ca_key(&self) -> PathBuf {
        self.ca.with_extension("key")
    }
}

/// Creates an authority, and a certificate that is valid for these hosts and can be used by every node.
///
/// Hosts are names or addresses. The authority's key is kept for [`add_dev_hosts`].
///
/// # Errors
///
/// A host is neither a name nor an address, or the directory cannot be written.
pub fn dev_certificates(directory: &Path, hosts: &[String], valid: Duration) -> io::Result<DevCertificates> {
    let until = after(valid);
    let (authority_key, node_key) =
        (KeyPair::generate().map_err(invalid)?, KeyPair::generate().map_err(invalid)?);
    let authority_secret = authority_key.serialize_pem();
    let authority = CertifiedIssuer::self_signed(authority(until), authority_key).map_err(invalid)?;
    let node = node(hosts, until)?.signed_by(&node_key, &authority).map_err(invalid)?;

    std::fs::create_dir_all(directory)?;
    let files = DevCertificates::in_directory(directory);
    std::fs::write(&files.ca, authority.pem())?;
    std::fs::write(&files.cert, node.pem())?;
    write_secret(&files.key, &node_key.serialize_pem())?;
    write_secret(&files.ca_key(), &authority_secret)?;
    Ok(files)
}

/// Replaces the certificate of [`dev_certificates`] by one for further hosts, and returns all its hosts. The keys and
/// the authority stay, so running nodes accept it. It expires no later than the authority.
///
/// # Errors
///
/// A host is neither a name nor an address, or the files are missing or from elsewhere.
pub fn add_dev_hosts(files: &DevCertificates, hosts: &[String], valid: Duration) -> io::Result<Vec<String>> {
    let at = |path: &Path, error: &dyn std::fmt::Display| invalid(format!("{}: {error}", path.display()));
    let certificate = |path: &Path| CertificateDer::from_pem_file(path).map_err(|error| at(path, &error));
    let key = |path: &Path| {
        let pem = std::fs::read_to_string(path).map_err(|error| at(path, &error))?;
        KeyPair::from_pem(&pem).map_err(|error| at(path, &error))
    };
    let (ca, authority_key) = (certificate(&files.ca)?, key(&files.ca_key())?);
    let (_, parsed) = parse_x509_certificate(&ca).map_err(|error| at(&files.ca, &error))?;
    let is_own = parsed
        .subject()
        .iter_common_name()
        .any(|name| name.as_str().is_ok_and(|name| name == AUTHORITY_NAME));
    if !is_own || *parsed.public_key().subject_public_key.data != *authority_key.public_key_raw() {
        return Err(at(&files.ca, &"expected the authority that `certs dev` has created with ca.key"));
    }
    let expires = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default();
    let expires = SystemTime::UNIX_EPOCH + Duration::from_secs(expires);
    if expires <= after(Duration::ZERO) {
        return Err(at(&files.ca, &"the authority has expired"));
    }
    let mut all = describe(&certificate(&files.cert)?).map_err(|error| at(&files.cert, &error))?.names;
    for host in hosts {
        if !all.contains(host) {
            all.push(host.clone());
        }
    }
    let issuer = Issuer::new(authority(expires), authority_key);
    let node =
        node(&all, after(valid).min(expires))?.signed_by(&key(&files.key)?, &issuer).map_err(invalid)?;
    // Running nodes read the file again, and must not find half of it.
    let staged = files.cert.with_extension("pem.new");
    std::fs::write(&staged, node.pem())?;
    std::fs::set_permissions(&staged, std::fs::metadata(&files.cert)?.permissions())?;
    std::fs::rename(&staged, &files.cert)?;
    Ok(all)
}

fn authority(until: SystemTime) -> CertificateParams {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, AUTHORITY_NAME);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    authority.not_after = until.into();
    authority
}

fn node(hosts: &[String], until: SystemTime) -> io::Result<CertificateParams> {
    let mut node = CertificateParams::new(hosts.to_vec()).map_err(invalid)?;
    node.distinguished_name.push(DnType::CommonName, "orchestra dev node");
    node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    node.not_after = until.into();
    Ok(node)
}

#[expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
fn after(duration: Duration) -> SystemTime {
    SystemTime::now() + duration
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// Writes a file that only its owner may read.
fn write_secret(path: &Path, text: &str) -> io::Result<()> {
    use std::{io::Write as _, os::unix::fs::OpenOptionsExt as _};
    // Recreate the file, because the mode applies only on creation.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::{Files, Tls};

    #[test]
    fn a_host_is_added_under_the_same_authority() {
        let (temp, valid) = (tempfile::tempdir().unwrap(), Duration::from_secs(600));
        let create =
            |name: &str| dev_certificates(&temp.path().join(name), &["::1".to_owned()], valid).unwrap();
        let files = create("certs");
        let kept = || [&files.ca, &files.key].map(|path| std::fs::read(path).unwrap());
        let before = kept();
        assert_eq!(std::fs::metadata(files.ca_key()).unwrap().permissions().mode() & 0o077, 0);
        let hosts = add_dev_hosts(&files, &["new".to_owned(), "::1".to_owned()], valid).unwrap();
        assert_eq!(hosts, ["::1", "new"]);
        assert_eq!(kept(), before);
        Tls::load(Files { cert: files.cert.clone(), key: files.key.clone(), ca: files.ca.clone() }).unwrap();

        std::fs::copy(create("other").ca_key(), files.ca_key()).unwrap();
        let refusal = add_dev_hosts(&files, &[], valid).unwrap_err().to_string();
        assert!(refusal.contains("expected the authority"), "{refusal}");
    }
}
