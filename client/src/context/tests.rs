//! Tests of context files.

use super::*;

const ID: &str = "8078b988fd81cf2579351e80568d52b2";

fn load(text: &str) -> Result<Context, ContextError> {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("key.pem"), "-----BEGIN KEY").expect("written");
    let file = folder.path().join("context.toml");
    std::fs::write(&file, text).expect("written");
    Context::load(&file)
}

const FILES: &str = "ca = '-----BEGIN A'\ncert = '-----BEGIN B'\nkey = 'key.pem'\n";

#[test]
fn a_context_is_read_with_its_files_and_never_shows_the_key() {
    let text = format!("cluster = '{ID}'\nnodes = ['a:1', 'b:2']\nmax_mtu = 6500\n{FILES}");
    let context = load(&text).expect("usable");
    assert!(!format!("{context:?}").contains("BEGIN"), "{context:?}");
    let written = toml::to_string(&context).expect("text");
    assert_eq!(load(&written), Ok(context.clone()));
    let options = Options::from(context);
    assert_eq!(options.contact_points, ["a:1", "b:2"]);
    assert_eq!(options.credentials.key_pem, "-----BEGIN KEY");
    assert_eq!(options.cluster.expect("an id").to_string(), ID);
    assert_eq!(options.max_mtu, 6_500);
}

#[test]
fn what_is_wrong_with_a_context_is_told() {
    for (text, part) in [
        (format!("nodes = []\n{FILES}"), "`nodes` is empty"),
        (format!("nodes = ['a:1']\nmax_mtu = 9000\n{FILES}"), "1,200"),
        (
            format!("nodes = ['a:1']\ncluster = '12'\n{FILES}"),
            "32 hex",
        ),
        (format!("nodes = ['a:1']\nother = 1\n{FILES}"), "other"),
        ("-----BEGIN KEY-----".to_owned(), "it is PEM"),
        (
            format!("nodes = ['a:1']\n{FILES}").replace("key.pem", "/dev/zero"),
            "/dev/zero, which `key` names: it has more than 4 MiB",
        ),
        ("nodes = ['a:1']".to_owned(), "missing field"),
        (
            format!("nodes = ['a:1']\n{FILES}").replace("key.pem", "no.pem"),
            "no.pem, which `key` names",
        ),
    ] {
        let error = load(&text).expect_err(part);
        assert!(error.to_string().contains(part), "{error}");
        assert_eq!(error.status(), Status::InvalidConfig);
    }
}
