//! Hosts with names, IPv4 and IPv6.

use std::fs;

use super::network::{Network, is_inside};
use super::patiently;

/// No host has the addresses that end in 9.
const HOSTS: &str = "\
127.0.0.1 localhost
::1 localhost
fd00::9 db1 db3 all
10.0.0.9 db1 db2 all
fd00::1 db1
10.0.0.1 db1
fd00::2 db2 all
10.0.0.2 db2
fd00::3 db3
";

#[test]
#[ignore = "needs outside programs"]
fn hosts_meet_by_any_address_of_their_names_in_both_families() {
    const NAME: &str = "hosts::names::hosts_meet_by_any_address_of_their_names_in_both_families";
    if std::net::UdpSocket::bind("[::]:0").is_err() {
        return dunlin_tidy::skip(format!("{NAME}: it needs IPv6"));
    }
    if !is_inside(NAME) {
        return;
    }
    let mut network = Network::new(4);
    network.add_ipv6_and_names(HOSTS);
    network.sh(0, "dunlin certificate authority; dunlin certificate client");
    // Nodes 1 and 3 listen on no family in common.
    for (id, listen) in [(1, "0.0.0.0"), (2, "[::]"), (3, "db3")] {
        network.sh(0, &format!("dunlin certificate node {id}"));
        let founders = [1, 2, 3].map(|id| format!("{{ id = {id}, address = 'db{id}:7400' }}"));
        let config = format!(
            "id = {id}\ndata = 'data'\nlisten = '{listen}:7400'\n\
             [cluster]\nname = 'test'\npartition_bits = 6\nfounders = [{}]\n\
             [tls]\nca = '../host-0/ca.pem'\n\
             cert = '../host-0/node-{id}.pem'\nkey = '../host-0/node-{id}-key.pem'\n",
            founders.join(", ")
        );
        fs::write(network.home(id).join("node.toml"), config).expect("written");
        network.start(id, "dunlin serve --config node.toml");
    }
    let context =
        "nodes = ['all:7400']\nca = 'ca.pem'\ncert = 'client.pem'\nkey = 'client-key.pem'";
    fs::write(network.home(0).join("context.toml"), context).expect("written");
    let dunlin = "dunlin --context context.toml";
    for at in ["db1:7400", "10.0.0.2:7400", "[fd00::3]:7400"] {
        let put = format!("{dunlin} put a 1 --level all --at \"{at}\"");
        network.sh(0, &patiently(&put));
    }

    // Whichever node lets it in, the new one has to listen on IPv6.
    let told = network.sh(0, &format!("{dunlin} node invite --yes"));
    let token = told.split_whitespace().last().expect("a token");
    network.sh(
        4,
        &format!("dunlin node join --address '[fd00::4]:7400' {token}"),
    );
    network.start(4, "dunlin serve --config node-4/node.toml");
    network.sh(
        0,
        &patiently(&format!("{dunlin} get a --at \"[fd00::4]:7400\"")),
    );

    network.start(1, "dunlin dev --data d --nodes 2 --address ::1 --port 7500");
    network.sh(1, &patiently("dunlin put a 1 --at localhost:7501"));
}
