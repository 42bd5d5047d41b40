//! [`Folder`]: everything that the new nodes of a machine need.
//!
//! | File | Content |
//! |---|---|
//! | `node.toml` | the configuration |
//! | `context.toml` | a context with the node's certificate |
//! | `ca.pem`, `cert.pem`, `key.pem` | the certificates |
//! | `data/` | a data directory that knows its cluster, and holds nothing yet |
//!
//! If there are several nodes, `cert.pem`, `key.pem` and `data/` of each one are in a folder that
//! has its id as the name.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_client::{Context, NodeId};
use dunlin_durable::{Kind, create_folders};
use dunlin_node::config::{Config, ConfigFile, Ids, TlsSection, host_of, ip_of, wildcard_for};
use dunlin_node::data_directory::own_files;
use dunlin_node::prepare_member;
use dunlin_node::transport::tls::draw_key;
use dunlin_protocol::forms::read_pem;
use dunlin_protocol::{Status, Topology};
use dunlin_storage::{Disk, FileDisk};

use super::join::New;
use crate::cli::access::certificate::write_new;
use crate::cli::access::context::write_for_node;
use crate::cli::context::find;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;

/// How the name of a [`key_file`] begins.
const KEY_FILE_START: &str = ".dunlin-join-";
/// The end of a key in a PEM text.
const END: &str = "-----END PRIVATE KEY-----\n";

/// The folder of new nodes. If joining is interrupted, the next attempt with the same invitation
/// finds it, and resumes with the same keys. The configuration is written last.
pub(super) struct Folder {
    keys: Vec<String>,
    /// Where the files are created.
    begun: PathBuf,
    /// Name of a file that stands for the invitation until all others are there. It has the keys.
    key_file: String,
    out: Out,
}

/// What the cluster has given the machine.
pub(super) struct Enrolled {
    /// The ids and the certificates of its nodes, in the order of the keys.
    pub(super) nodes: Vec<(NodeId, String)>,
    /// The address of the first one.
    pub(super) address: String,
    /// The certificates of the CAs that the cluster trusts.
    pub(super) authorities: String,
    /// The configuration file of the node that let it in.
    pub(super) settings: String,
    /// A topology in which all are members.
    pub(super) topology: Arc<Topology>,
}

/// Where the folder shall be. It has the name of the first node.
enum Out {
    Named(PathBuf),
    /// Beside those of the other nodes of a `dunlin dev`, which starts it with them the next time.
    Dev(PathBuf),
    Here,
}

impl Out {
    fn find(common: &Common, named: Option<PathBuf>, topology: &Topology) -> Self {
        if let Some(named) = named {
            return Self::Named(named);
        }
        // A machine that joins usually knows no other cluster.
        let Ok(context) = find(common.context.as_deref()) else {
            return Self::Here;
        };
        let is_ours = Context::load(&context).is_ok_and(|c| c.cluster == Some(topology.cluster));
        match context.parent() {
            Some(root) if is_ours && root.join("dev.toml").exists() => Self::Dev(root.to_owned()),
            _ => Self::Here,
        }
    }

    fn of(&self, node: NodeId) -> PathBuf {
        match self {
            Self::Named(out) => out.clone(),
            Self::Dev(root) => root.join(format!("n{node}")),
            Self::Here => format!("node-{node}").into(),
        }
    }
}

impl Folder {
    /// Creates the folder with the keys of the new nodes, or finds it.
    pub(super) fn begin(
        common: &Common,
        new: &New,
        secret: &[u8],
        topology: &Topology,
    ) -> Result<Self, Failure> {
        let out = Out::find(common, new.out.clone(), topology);
        Self::begin_at(out, secret, topology.next_node, new.nodes.into())
    }

    /// `node` is the id that the first new node will probably get.
    fn begin_at(out: Out, secret: &[u8], node: NodeId, count: usize) -> Result<Self, Failure> {
        let key_file = key_file(secret);
        let expected = out.of(node);
        if !is_free(&expected, &key_file) {
            let folder = expected.display();
            let message = format!(
                "{folder} is not empty, it has files of a node or certificates: pass another folder as --out, or move them away, including any {KEY_FILE_START}* of an earlier invitation"
            );
            return Err(Failure::local(message));
        }
        let begun = match &out {
            // This may be a mount point, which nothing can replace.
            Out::Named(folder) => folder.clone(),
            Out::Dev(_) | Out::Here => expected.with_file_name(&key_file),
        };
        create_folders(&begun, 0o777).map_err(|e| cannot("create", &begun, &e))?;
        let file = begun.join(&key_file);
        if !file.exists() {
            let keys: Result<String, _> = (0..count).map(|_| draw_key()).collect();
            write_new(&file, &keys?, 0o600)?;
        }
        let keys = File::open(&file)
            .and_then(read_pem)
            .map_err(|e| cannot("read", &file, &e))?;
        let keys: Vec<_> = keys.split_inclusive(END).map(str::to_owned).collect();
        if keys.len() != count {
            let message = format!(
                "this invitation was used before with --nodes {}",
                keys.len()
            );
            return Err(Failure::usage(message));
        }
        Ok(Self {
            keys,
            begun,
            key_file,
            out,
        })
    }

    /// The private keys of the new nodes.
    pub(super) fn keys(&self) -> &[String] {
        &self.keys
    }

    /// Fails if the new nodes would lack a file that their settings name.
    pub(super) fn check_inherited_files(&self, entered: &Enrolled) -> Result<(), Failure> {
        check_inherited_files(&entered.settings, &self.out.of(entered.nodes[0].0))
    }

    /// Fills the folder for nodes that have joined. Returns where it is.
    pub(super) fn finish(self, entered: Enrolled) -> Result<PathBuf, Failure> {
        let (node, mut folder) = (entered.nodes[0].0, &self.begun);
        let out = self.out.of(node);
        let is_elsewhere = *folder != out;
        let again = |failure| with_resume_hint(node, failure);
        if is_elsewhere && !is_free(&out, &self.key_file) {
            let message = format!("{} is not empty: move it away", out.display());
            return Err(again(Failure::local(message)));
        }
        // A folder that exists may be a mount point, or have files of others. It has to stay.
        let key_file = out.join(&self.key_file);
        if is_elsewhere && out.is_dir() {
            let copied = dunlin_durable::write(&key_file, self.keys.concat(), Kind::Secret);
            copied.map_err(|e| again(cannot("write", &key_file, &e)))?;
            folder = &out;
        }
        let config = settings(&entered).map_err(again)?;
        let text = toml::to_string(&config).map_err(|e| Failure::local(e.to_string()))?;
        let others = entered.topology.staying().filter(|it| it.id != node);
        let all = [&entered.address]
            .into_iter()
            .chain(others.map(|it| &it.address));
        write_for_node(folder, config.clone(), all.cloned().collect()).map_err(again)?;
        let checked = config
            .check(folder)
            .map_err(|e| again(Failure::new(Status::InvalidConfig, e.to_string())))?;
        for ((config, key), (_, certificate)) in checked.iter().zip(&self.keys).zip(&entered.nodes)
        {
            fill(config, key, certificate, &entered.topology).map_err(again)?;
        }
        for (name, text) in [("ca.pem", &entered.authorities), ("node.toml", &text)] {
            store(&folder.join(name), text).map_err(again)?;
        }
        let advice = "Delete it yourself. Everything else is done, and the machine can serve";
        if *folder != out {
            dunlin_durable::rename(folder, &out).map_err(|e| again(cannot("create", &out, &e)))?;
        } else if is_elsewhere {
            let removed = fs::remove_dir_all(&self.begun);
            removed.map_err(|e| cannot("remove", &self.begun, &e).advice(advice))?;
        }
        // Another attempt needs the keys in this file, so it goes last.
        dunlin_durable::remove(&key_file)
            .map_err(|e| cannot("remove", &key_file, &e).advice(advice))?;
        Ok(out)
    }
}

/// Fails if a configuration in `folder` names missing files that the cluster does not provide.
pub(super) fn check_inherited_files(settings: &str, folder: &Path) -> Result<(), Failure> {
    let settings: toml::Table = toml::from_str(settings).unwrap_or_default();
    let missing = ["cert", "key"].into_iter().filter_map(|name| {
        let file = folder.join(settings.get("public_tls")?.get(name)?.as_str()?);
        (!file.exists()).then(|| format!("{} (public_tls.{name})", file.display()))
    });
    match missing.collect::<Vec<_>>().join(" and ") {
        files if files.is_empty() => Ok(()),
        files => Err(Failure::new(
            Status::InvalidConfig,
            format!(
                "the node cannot start until you copy files that its inherited settings name: {files}"
            ),
        )),
    }
}

/// Returns the name of the file that has the new keys while an invitation is being used.
pub(super) fn key_file(secret: &[u8]) -> String {
    format!("{KEY_FILE_START}{}", &blake3::hash(secret).to_hex()[..16])
}

/// Adds to a failure how to proceed although `node` is a member already.
pub(super) fn with_resume_hint(node: NodeId, failure: Failure) -> Failure {
    let advice = format!(
        "Node {node} is a member now, but is not complete. Run the same command again to resume"
    );
    failure.advice(&advice)
}

/// Creates the data directory of one node, and its key and certificate.
fn fill(config: &Config, key: &str, certificate: &str, topology: &Topology) -> Result<(), Failure> {
    // An earlier attempt may have been interrupted here.
    let data = &config.data;
    for file in own_files(data).map_err(|e| cannot("read", data, &e))? {
        fs::remove_file(&file).map_err(|e| cannot("remove", &file, &e))?;
    }
    let disk: Arc<dyn Disk> = Arc::new(
        FileDisk::open(data).map_err(|e| Failure::local(format!("cannot create its data: {e}")))?,
    );
    let founders = config.founders.founders_hash();
    prepare_member(&disk, config.storage, config.id, founders, topology.clone())?;
    let TlsSection {
        cert, key: file, ..
    } = &config.tls;
    if !file.exists() {
        write_new(file, key, 0o600)?;
    }
    store(cert, certificate)
}

fn store(file: &Path, text: &str) -> Result<(), Failure> {
    dunlin_durable::write(file, text, Kind::Own(0o666)).map_err(|e| cannot("write", file, &e))
}

pub(super) fn cannot(what: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("cannot {what} {}: {error}", file.display()))
}

/// Returns whether a folder has nothing of a node, or only the beginning of one with this key file.
/// Other files, such as `lost+found`, do not count and stay as they are.
fn is_free(folder: &Path, key_file: &str) -> bool {
    if folder.join(key_file).exists() {
        return !folder.join("node.toml").exists();
    }
    let has_node = |folder: &Path| {
        let has = |name| folder.join(name).symlink_metadata().is_ok();
        ["node.toml", "ca.pem", "cert.pem", "key.pem"]
            .iter()
            .any(has)
            || [folder.to_owned(), folder.join("data")]
                .iter()
                .any(|data| own_files(data).is_ok_and(|files| !files.is_empty()))
    };
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_taken = |entry: fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.starts_with(KEY_FILE_START) || name.parse::<u64>().is_ok() && has_node(&entry.path())
    };
    !has_node(folder) && !entries.any(is_taken)
}

/// Returns the configuration of the new nodes. It has the settings of the node that let them in,
/// and its ports are as far apart.
fn settings(entered: &Enrolled) -> Result<ConfigFile, Failure> {
    let address = &entered.address;
    let mut file: ConfigFile = toml::from_str(&entered.settings).map_err(|e| {
        let message = format!("cannot use the configuration of the other node: {e}");
        Failure::new(Status::InvalidConfig, message)
    })?;
    let like = file.clone().check(Path::new(""));
    let like = like.map_err(|e| Failure::new(Status::InvalidConfig, e.to_string()))?;
    let like = &like[0];
    let port = address
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok());
    let port = port.unwrap_or(like.listen.port());
    let ip = |like: IpAddr| match ip_of(host_of(address)) {
        _ if like.is_unspecified() => wildcard_for(address, like),
        Some(own) => own,
        None if host_of(address).eq_ignore_ascii_case("localhost") => Ipv4Addr::LOCALHOST.into(),
        None => wildcard_for(address, like),
    };
    // Release 0.1.1 stores `dunlin dev --open-to-everybody`, which should last for one run.
    let is_open = like.http.as_ref().is_some_and(|it| it.open_to_everybody);
    let is_dev = is_open && like.trust_clock_steps && like.listen.ip().is_loopback();
    let listeners = [
        file.http.as_mut().map(|it| &mut it.listen),
        file.s3.as_mut().map(|it| &mut it.listen),
        file.redis.as_mut().map(|it| &mut it.listen),
    ];
    for listen in listeners.into_iter().flatten() {
        let distance = listen.port().wrapping_sub(like.listen.port());
        if listen.port() != 0 {
            listen.set_port(port.wrapping_add(distance));
        }
        if is_dev && listen.ip().is_unspecified() {
            listen.set_ip(like.listen.ip());
        }
        // Only programs on the same host can reach the other node there, and may need no token.
        if !listen.ip().is_loopback() {
            listen.set_ip(ip(listen.ip()));
        }
    }
    let nodes: Vec<_> = entered.nodes.iter().map(|(node, _)| *node).collect();
    let id = Ids::from(nodes.as_slice());
    Ok(ConfigFile {
        trust_clock_steps: false,
        data: id.own_path("data"),
        listen: Some(SocketAddr::new(ip(like.listen.ip()), port)),
        tls: TlsSection {
            ca: "ca.pem".into(),
            cert: id.own_path("cert.pem"),
            key: id.own_path("key.pem"),
        },
        id,
        ..file
    })
}

#[cfg(test)]
mod tests {
    use dunlin_membership::next_topology;
    use dunlin_protocol::{Change, DataId, Member};

    use super::*;

    const SETTINGS: &str = r#"
        id = 1
        data = "data"
        [cluster]
        name = "example"
        founders = [{ id = 1, address = "127.0.0.1:7400" }]
        [tls]
        ca = "ca.pem"
        cert = "cert.pem"
        key = "key.pem"
    "#;

    /// What a cluster gives the nodes `ids`, whose keys are `keys`.
    fn entered(ids: std::ops::RangeInclusive<u64>) -> Enrolled {
        let config: ConfigFile = toml::from_str(SETTINGS).expect("valid");
        let founders = config
            .check(Path::new(""))
            .expect("valid")
            .remove(0)
            .founders;
        let mut topology = founders.draft(1).expect("valid");
        topology.members[0].data = DataId(1);
        for id in ids.clone() {
            let member = Member {
                address: format!("127.0.0.1:{}", 7400 + id),
                data: DataId(id.into()),
                ..founders.members[0].clone()
            };
            let joined = next_topology(&topology, &Change::Join(member));
            topology = joined.expect("valid").expect("it changes");
        }
        Enrolled {
            nodes: ids
                .map(|id| (NodeId(id), format!("certificate {id}")))
                .collect(),
            address: "127.0.0.1:7402".to_owned(),
            authorities: String::new(),
            settings: SETTINGS.to_owned(),
            topology: Arc::new(topology),
        }
    }

    #[test]
    fn missing_inherited_files_are_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let settings = format!("{SETTINGS}[public_tls]\ncert = 'a.pem'\nkey = 'b.pem'");
        for name in ["a.pem", "b.pem"] {
            let failure = check_inherited_files(&settings, folder.path()).expect_err(name);
            assert!(failure.message.contains(name), "{failure}");
            fs::write(folder.path().join(name), "").expect("written");
        }
        check_inherited_files(&settings, folder.path()).expect("both exist");
    }

    #[test]
    fn what_only_the_host_itself_reaches_stays_so() {
        let open = "\n[http]\nlisten = \"127.0.0.1:7480\"\ntls = false\nopen_to_everybody = true";
        let entered = Enrolled {
            address: "10.0.0.4:7500".to_owned(),
            settings: format!("{SETTINGS}{open}")
                .replace("[cluster]", "listen = \"0.0.0.0:7400\"\n[cluster]"),
            ..entered(2..=2)
        };
        let settings = settings(&entered).expect("valid");
        let http = settings.http.expect("as in the other one");
        assert_eq!(http.listen.to_string(), "127.0.0.1:7580");
    }

    #[test]
    fn a_node_that_joins_an_exposed_dev_cluster_is_not_exposed() {
        let open = "[http]\nlisten = '0.0.0.0:7480'\nopen_to_everybody = true";
        let entered = Enrolled {
            settings: format!("trust_clock_steps = true{SETTINGS}{open}"),
            ..entered(2..=2)
        };
        let http = settings(&entered).expect("valid").http.expect("set");
        assert_eq!(http.listen.to_string(), "127.0.0.1:7482");
    }

    #[test]
    fn a_new_node_listens_on_the_family_of_its_address() {
        let has_ipv6 = std::net::UdpSocket::bind("[::]:0").is_ok();
        let both = if has_ipv6 { "[::]" } else { "0.0.0.0" };
        for (like, address, expected) in [
            ("0.0.0.0", "[fd00::4]:7400", both),
            ("0.0.0.0", "10.0.0.4:7400", "0.0.0.0"),
            ("[::]", "10.0.0.4:7400", both),
            ("10.0.0.1", "[fd00::4]:7400", "[fd00::4]"),
        ] {
            let own = format!("listen = '{like}:7400'\n[http]\nlisten = '{like}:7480'\n[cluster]");
            let entered = Enrolled {
                address: address.to_owned(),
                settings: SETTINGS.replace("[cluster]", &own),
                ..entered(2..=2)
            };
            let settings = settings(&entered).expect("valid");
            let (quic, http) = (settings.listen.expect("set"), settings.http.expect("set"));
            assert_eq!(quic.to_string(), format!("{expected}:7400"));
            assert_eq!(http.listen.to_string(), format!("{expected}:7480"));
        }
    }

    #[test]
    fn files_of_others_neither_stop_a_join_nor_are_deleted() {
        let strangers = [
            ".DS_Store",
            "node.toml~",
            "data/lost+found/#12",
            "data/tables/notes",
        ];
        for is_named in [true, false] {
            let root = tempfile::tempdir().expect("a folder");
            let folder = root.path().join("n2");
            for file in strangers.map(|name| folder.join(name)) {
                fs::create_dir_all(file.parent().expect("a folder")).expect("created");
                fs::write(file, "theirs").expect("written");
            }
            let begin = |secret: &[u8]| {
                let out = if is_named {
                    Out::Named(folder.clone())
                } else {
                    Out::Dev(root.path().to_owned())
                };
                Folder::begin_at(out, secret, NodeId(2), 1)
            };
            let begun = begin(b"one").expect("it is free");
            assert_eq!(begun.finish(entered(2..=2)).expect("finished"), folder);
            assert!(strangers.iter().all(|name| folder.join(name).exists()));
            assert_eq!(fs::read_dir(root.path()).expect("there").count(), 1);
            // The data alone is reason enough to refuse another join.
            for name in ["node.toml", "ca.pem", "cert.pem", "key.pem"] {
                fs::remove_file(folder.join(name)).expect(name);
            }
            assert!(begin(b"two").is_err());
        }
    }

    #[test]
    fn a_named_folder_stays_and_an_interrupted_attempt_resumes_in_it() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir(folder.path().join("lost+found")).expect("created");
        let begin = |secret: &[u8]| {
            let out = Out::Named(folder.path().to_owned());
            Folder::begin_at(out, secret, NodeId(2), 1)
        };
        let first = begin(b"one").expect("it is free");
        // Another attempt was interrupted while it created the data.
        fs::create_dir(folder.path().join("data")).expect("created");
        fs::write(folder.path().join("data/CLOCK"), "half").expect("written");
        let again = begin(b"one").expect("it is ours");
        assert_eq!(again.keys(), first.keys());
        assert!(begin(b"two").is_err(), "the folder is another node's");
        let out = again.finish(entered(2..=2)).expect("finished");
        assert_eq!(out, folder.path());
        let config = fs::read_to_string(out.join("node.toml")).expect("there");
        assert!(config.contains("id = 2"), "{config}");
        assert!(begin(b"one").is_err(), "the node may run already");
    }

    #[test]
    fn keys_are_kept_until_the_folder_has_its_name() {
        let root = tempfile::tempdir().expect("a folder");
        let begin = || {
            let out = Out::Dev(root.path().to_owned());
            Folder::begin_at(out, b"one", NodeId(2), 1).expect("it is free")
        };
        // A folder cannot replace a file.
        let taken = root.path().join("n2");
        fs::write(&taken, "").expect("created");
        let first = begin();
        let keys = first.keys().to_vec();
        first.finish(entered(2..=2)).expect_err("it has no place");
        let again = begin();
        assert_eq!(again.keys(), keys);
        fs::remove_file(taken).expect("removed");
        let out = again.finish(entered(2..=2)).expect("finished");
        assert_eq!(out, root.path().join("n2"));
        assert!(!out.join(key_file(b"one")).exists(), "it has the keys");
    }

    #[test]
    fn several_nodes_have_one_configuration_and_their_own_files() {
        let root = tempfile::tempdir().expect("a folder");
        let begin = |count| {
            let out = Out::Named(root.path().join("nodes"));
            Folder::begin_at(out, b"one", NodeId(2), count)
        };
        let folder = begin(3).expect("it is free");
        let keys = folder.keys().to_vec();
        assert!(begin(2).is_err(), "the cluster may know three keys");
        let out = folder.finish(entered(2..=4)).expect("finished");
        let nodes = Config::load(&out.join("node.toml"), None).expect("usable");
        assert_eq!(nodes.len(), 3);
        let (last, read) = (&nodes[2], |file: &Path| {
            fs::read_to_string(file).expect("there")
        });
        assert_eq!((last.id, last.listen.port()), (NodeId(4), 7404));
        assert_eq!(read(&last.tls.key), keys[2]);
        assert_eq!(read(&last.tls.cert), "certificate 4");
        assert!(out.join("4/data").is_dir());
        assert!(begin(3).is_err(), "the nodes may run already");
    }
}
