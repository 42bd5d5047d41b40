//! [`Garage`]: an S3 server on loopback. `.ci/run` installs it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::PoisonError;

use super::Stopped;
use crate::program::STARTING;

/// A running server with one bucket.
pub(super) struct Garage {
    pub(super) address: SocketAddr,
    _process: Stopped,
}

impl Garage {
    pub(super) const KEY_ID: &str = "GK000000000000000000000001";
    pub(super) const SECRET: &str =
        "0000000000000000000000000000000000000000000000000000000000000002";

    /// Starts a server with its data in `folder`. Returns `None` if Garage is not installed.
    pub(super) fn start(folder: &Path, bucket: &str) -> Option<Self> {
        let program = program()?;
        fs::create_dir(folder).expect("it is new");
        let garage = |words: &str| {
            let mut command = dunlin_tidy::command(&program);
            command.env_clear().env("NO_COLOR", "1").current_dir(folder);
            command.args(["-c", "garage.toml"]).args(words.split(' '));
            command
        };
        let one_at_a_time = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
        let [rpc, address] = free.map(|listener| listener.local_addr().expect("it is bound"));
        let config = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1
            rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{}'
            [s3_api]\ns3_region = 'garage'\napi_bind_addr = '{address}'\n",
            Self::SECRET
        );
        fs::write(folder.join("garage.toml"), config).expect("it is written");
        let started = garage("server").stderr(Stdio::piped()).spawn();
        let mut process = Stopped(started.expect("it starts"));
        let mut log = BufReader::new(process.0.stderr.take().expect("piped")).lines();
        let mut said = String::new();
        while ![rpc, address].iter().all(|it| {
            said.contains(&format!("istening on {it}"))
                || said.contains(&format!("listening on http://{it}"))
        }) {
            let line = log
                .next()
                .unwrap_or_else(|| panic!("Garage has ended: {said}"));
            said += &line.expect("it is text");
        }
        drop(one_at_a_time);
        std::thread::spawn(move || log.count());
        let run = |words: &str| {
            let ran = garage(words).output().expect("it runs");
            assert!(ran.status.success(), "{words}: {ran:?}");
            String::from_utf8_lossy(&ran.stdout).into_owned()
        };
        let node = run("node id --quiet");
        run(&format!(
            "layout assign --zone a --capacity 1G {}",
            &node[..16]
        ));
        run("layout apply --version 1");
        run(&format!(
            "key import --yes {} {}",
            Self::KEY_ID,
            Self::SECRET
        ));
        run(&format!("bucket create {bucket}"));
        run(&format!(
            "bucket allow --read --write {bucket} --key {}",
            Self::KEY_ID
        ));
        Some(Self {
            address,
            _process: process,
        })
    }
}

fn program() -> Option<PathBuf> {
    let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/garage/bin");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = [installed].into_iter().chain(std::env::split_paths(&path));
    let mut programs = folders.map(|folder| folder.join("garage"));
    programs.find(|program| program.is_file())
}
