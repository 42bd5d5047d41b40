//! The checks of a node's certificate, its key and its CA.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{Access, access};
use rustls::CertificateError;

use super::{Report, Verdict};
use crate::Texts;
use crate::config::{Config, HttpSection, host_of, ip_of};
use crate::daemon::own;
use crate::daemon::settings::certificates::Public;
use crate::transport::tls::{Expiry, TlsError, hosts_of};
use crate::{ServeError, system_time};

/// Reads the files as a start does, and then looks for trouble that comes later.
pub(super) fn check(config: &Config, report: &mut Report) {
    let (node, files, now) = (config.id, &config.tls, system_time());
    let (cert, ca) = (files.cert.display(), files.ca.display());
    let tls = match Texts::read(files).and_then(|texts| texts.check(node, files)) {
        Ok(tls) => tls,
        Err(error) => {
            let Some(message) = explain(&error, config) else {
                return report.fail("certificate", error);
            };
            return report.add("certificate", Verdict::Error(error.status()), message);
        }
    };
    let end = tls.expiry();
    match end.warning(now) {
        Some(warning) => {
            let advice = format!("make a new one with `dunlin certificate node {node}`");
            report.warn("certificate", format!("{cert} {warning}: {advice}"));
        }
        None => {
            let message =
                format!("{cert} names node {node}, matches its key, and expires on {end}");
            report.pass("certificate", message);
        }
    }
    if let Ok(texts) = own::read(files) {
        match Expiry::of_pem(&texts.ca_pem).map(|end| (end, end.warning(now))) {
            Ok((end, None)) => {
                let message = format!("{ca} has issued the certificate, and expires on {end}");
                report.pass("authority", message);
            }
            Ok((_, Some(warning))) => {
                report.warn("authority", format!("{ca} {warning}: replace the CA"));
            }
            Err(error) => report.warn("authority", format!("{ca}: {error}")),
        }
        names(config, &texts.cert_pem, report);
    }
    let key = files.key.display();
    if fs::metadata(&files.key).is_ok_and(|it| it.permissions().mode() & 0o004 != 0) {
        let message = format!("all users may read {key}: run `chmod o-r {key}`");
        report.warn("key", message);
    }
    let files = [&files.cert, &files.key].map(fs::canonicalize);
    let folders = files.iter().flatten().filter_map(|file| file.parent());
    let is_closed = |folder: &&Path| access(*folder, Access::WRITE_OK).is_err();
    if let Some(folder) = folders.into_iter().find(is_closed) {
        let folder = folder.display();
        let message = format!("the node cannot renew its certificate: it may not write {folder}");
        report.warn("renewal", message);
    }
}

/// Reads the public certificate, if there is one.
pub(super) fn check_public(config: &Config, report: &mut Report) {
    let Some(files) = &config.public_tls else {
        return;
    };
    match Public::read(files).map(|it| (it.warning(), it.expiry())) {
        Err(error) => report.fail("public_tls", error),
        Ok((Some(warning), _)) => report.warn("public_tls", warning),
        Ok((None, end)) => {
            let message = format!(
                "{} matches its key, and expires on {end}",
                files.cert.display()
            );
            report.pass("public_tls", message);
        }
    }
    if !config.listeners().iter().any(|(_, it)| it.tls) {
        report.warn(
            "public_tls",
            "no front end uses TLS, so [public_tls] has no effect",
        );
    }
}

/// Says the usual mistakes in the terms of the configuration, and not in those of TLS.
fn explain(error: &ServeError, config: &Config) -> Option<String> {
    let ServeError::Tls { source, .. } = error else {
        return None;
    };
    let (TlsError::NotOurs { source, .. } | TlsError::Unusable(source)) = source else {
        return None;
    };
    let (node, files) = (config.id, &config.tls);
    let (cert, ca, key) = (
        files.cert.display(),
        files.ca.display(),
        files.key.display(),
    );
    let mistake = match source {
        rustls::Error::InconsistentKeys(_) => format!("does not belong to the key {key}"),
        rustls::Error::InvalidCertificate(error) => match error {
            CertificateError::UnknownIssuer => format!("is not issued by the CA in {ca}"),
            CertificateError::NotValidForNameContext { .. } => format!("is not for node {node}"),
            CertificateError::ExpiredContext { .. } => "has expired".to_owned(),
            CertificateError::NotValidYetContext { .. } => {
                return Some(format!(
                    "{cert} is not valid yet: check this machine's clock"
                ));
            }
            _ => return None,
        },
        _ => return None,
    };
    Some(format!(
        "{cert} {mistake}: use the right files, or make new ones with `dunlin certificate node {node}`"
    ))
}

/// Checks that clients of HTTP find the node's host in its certificate. Other clients and nodes do
/// not look for it.
fn names(config: &Config, cert_pem: &str, report: &mut Report) {
    let is_public = |it: &HttpSection| it.tls && !it.listen.ip().is_loopback();
    let has_public = config.listeners().iter().any(|(_, it)| is_public(it));
    let (true, Ok(hosts)) = (has_public, hosts_of(cert_pem)) else {
        return;
    };
    let names = hosts.join(", ");
    let own = config.founders.members.iter().find(|it| it.id == config.id);
    match own.map(|own| host_of(&own.address)) {
        Some(host) if !hosts.iter().any(|name| covers(name, host)) => {
            let message = format!(
                "HTTPS works for {names}, but not for {host}: make the certificate with `--hosts {host}`"
            );
            report.warn("names", message);
        }
        _ => report.pass("names", format!("HTTPS works for {names}")),
    }
}

/// Returns whether a name in a certificate stands for a host.
fn covers(name: &str, host: &str) -> bool {
    if let Some(ip) = ip_of(host) {
        return ip_of(name) == Some(ip);
    }
    let host = host.trim_end_matches('.');
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(host),
    }
}
