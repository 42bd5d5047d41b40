//! Other threads can tell that a node is stuck.

use std::io;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use dunlin_node::{Environment, Server, Stuck};
use dunlin_storage::{Disk, DiskFile};
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::server::Cluster;
use crate::transport::run;

const SHORT: Duration = Duration::from_millis(50);

/// A disk that creates no file while somebody holds its lock.
struct Hanging(Arc<dyn Disk>, RwLock<()>);

impl Disk for Hanging {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        drop(self.1.read());
        self.0.create(name)
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(name)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.link(from, to)
    }
    fn make_dir(&self, dir: &str) -> io::Result<()> {
        self.0.make_dir(dir)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
}

#[test]
#[expect(clippy::await_holding_lock, reason = "only other threads take it")]
fn a_hanging_disk_and_a_blocked_thread_show_until_they_resume() {
    run(async {
        let mut cluster = Cluster::new(1);
        let config = cluster.config(0);
        let environment = cluster.environment(0, &config);
        let disk = Arc::new(Hanging(environment.disk.clone(), RwLock::default()));
        let environment = Environment {
            disk: disk.clone(),
            ..environment
        };
        let server = Server::open(&config, environment).expect("opened");
        let liveness = server.liveness();
        let check = || liveness.check(SHORT, SHORT);

        // The node has to store its first topology.
        let hanging = disk.1.write().expect("not poisoned");
        spawn_local(server.run(std::future::pending()));
        while !matches!(check(), Err(Stuck::Disk(_))) {
            sleep(SHORT).await;
        }
        drop(hanging);
        while check().is_err() {
            sleep(SHORT).await;
        }

        // This is the node's thread.
        while !matches!(check(), Err(Stuck::Thread(_))) {
            std::thread::yield_now();
        }
        while check().is_err() {
            sleep(SHORT).await;
        }
    });
}
