//! [`Fields`]: what a certificate says (RFC 5280, 4.1), as far as Dunlin reads it itself.

use core::net::IpAddr;

use time::OffsetDateTime;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, BERReaderSeq, Tag};

use crate::Millis;

/// Number of the extension with the names (2.5.29.17).
const NAMES: [u64; 4] = [2, 5, 29, 17];
/// Number of the common name in a subject (2.5.4.3).
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Some fields of a certificate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Fields {
    /// The name of the CA that issued it, in DER. Each CA has its own.
    pub issuer: Vec<u8>,
    /// The common name of its owner.
    pub name: String,
    /// Its entry in `tls.revoked`: `serial:`, and its serial number in hexadecimal.
    pub serial: String,
    /// Start of the validity period.
    pub begin: OffsetDateTime,
    /// End of the validity period.
    pub end: OffsetDateTime,
    /// The DNS names and IP addresses, or `None` if the extensions are malformed.
    pub hosts: Option<Vec<String>>,
}

impl Fields {
    /// Parses a certificate without verifying it. Returns `None` if it is malformed.
    pub fn of_der(certificate: &[u8]) -> Option<Self> {
        let read = yasna::parse_der(certificate, |certificate| {
            certificate.read_sequence(|parts| {
                let fields = parts.next().read_sequence(read)?;
                skip_rest(parts)?;
                Ok(fields)
            })
        });
        read.ok()
    }

    /// Returns whether it belongs to a node.
    pub fn is_node(&self) -> bool {
        self.hosts.iter().flatten().any(|it| it == "node.dunlin")
    }

    /// Returns whether the entries of `tls.revoked` name it. A node is removed instead.
    pub fn is_revoked(&self, entries: &[String]) -> bool {
        entries
            .iter()
            .any(|it| *it == self.name || *it == self.serial)
            && !self.is_node()
    }

    /// Returns whether two thirds of the certificate's time are over.
    pub fn is_old(&self, now: Millis) -> bool {
        let seconds = i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX);
        let all = (self.end - self.begin).whole_seconds();
        seconds - self.begin.unix_timestamp() >= all / 3 * 2
    }
}

/// Reads the fields, and skips all others.
fn read(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Fields> {
    fields
        .read_optional(|version| version.read_tagged(Tag::context(0), |number| number.read_u8()))?;
    let serial = fields.next().read_tagged_der()?;
    let serial = String::from_iter(serial.value().iter().map(|it| format!("{it:02x}")));
    let _signature_algorithm = fields.next().read_der()?;
    let issuer = fields.next().read_der()?;
    let (begin, end) = fields
        .next()
        .read_sequence(|validity| Ok((read_time(validity.next())?, read_time(validity.next())?)))?;
    let name = common_name(&fields.next().read_der()?);
    let _public_key = fields.next().read_der()?;
    let hosts = match fields.read_optional(|next| next.read_tagged_der())? {
        Some(extensions) if extensions.tag() == Tag::context(3) => {
            let list = extensions.value();
            yasna::parse_der(list, |list| list.collect_sequence_of(read_hosts)).ok()
        }
        _ => Some(Vec::new()),
    };
    skip_rest(fields)?;
    Ok(Fields {
        issuer,
        name,
        serial: format!("serial:{}", serial.trim_start_matches('0')),
        begin,
        end,
        hosts: hosts.map(|hosts| hosts.concat()),
    })
}

/// Reads the common name in a subject. Returns an empty one if there is none.
fn common_name(subject: &[u8]) -> String {
    let part = |part: BERReader<'_, '_>| {
        part.read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().read_tagged_der()?)))
    };
    let parts = yasna::parse_der(subject, |subject| {
        subject.collect_sequence_of(|set| set.collect_set_of(part))
    });
    let mut parts = parts.into_iter().flatten().flatten();
    let name = parts.rfind(|(id, _)| id.components()[..] == COMMON_NAME);
    name.map(|(_, text)| String::from_utf8_lossy(text.value()).into_owned())
        .unwrap_or_default()
}

/// Reads the hosts in an extension. Other extensions have none.
fn read_hosts(extension: BERReader<'_, '_>) -> ASN1Result<Vec<String>> {
    let (id, value) = extension.read_sequence(|parts| {
        let id = parts.next().read_oid()?;
        parts.read_optional(|is_critical| is_critical.read_bool())?;
        Ok((id, parts.next().read_bytes()?))
    })?;
    if id.components()[..] != NAMES {
        return Ok(Vec::new());
    }
    let names = yasna::parse_der(&value, |names| names.collect_sequence_of(read_name))?;
    Ok(names.into_iter().flatten().collect())
}

/// Reads a name, if it is a DNS name or an IP address.
fn read_name(name: BERReader<'_, '_>) -> ASN1Result<Option<String>> {
    let tag = name.lookahead_tag()?;
    if tag == Tag::context(2) {
        let text = name.read_tagged_implicit(tag, |text| text.read_ia5_string())?;
        return Ok(Some(text));
    }
    if tag != Tag::context(7) {
        name.read_der()?;
        return Ok(None);
    }
    let bytes = name.read_tagged_implicit(tag, |bytes| bytes.read_bytes())?;
    let address = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    let invalid = |_| ASN1Error::new(ASN1ErrorKind::Invalid);
    Ok(Some(address.map_err(invalid)?.to_string()))
}

/// Reads a time. Certificates use the short form until 2049.
fn read_time(time: BERReader<'_, '_>) -> ASN1Result<OffsetDateTime> {
    if time.lookahead_tag()? == TAG_UTCTIME {
        Ok(*time.read_utctime()?.datetime())
    } else {
        Ok(*time.read_generalized_time()?.datetime())
    }
}

fn skip_rest(sequence: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while sequence.read_optional(|field| field.read_der())?.is_some() {}
    Ok(())
}
