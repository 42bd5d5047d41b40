//! The page of the errors, from the table of statuses.

use dunlin_protocol::{Retry, Status};

use super::page::Page;
use crate::program::Home;

#[test]
fn the_page_has_every_status() {
    let mut page = Page::new("Errors");
    page.text(
        "Every error has a code, which is the same in all interfaces and never changes. The command
        line prints it in brackets after the message, and as `code` with `--json`. HTTP has it in the
        field `code` of the response, the Rust client returns it from `Error::status`, and
        `dunlin_requests_total` has it as a label.

        **May still apply** says whether a write that failed with this code can still take
        effect. [Consistency](docs/consistency.md) says how to retry it safely.",
    );
    page.text(
        "**Retry** says whether to send the request again, after a backoff. In Rust and Python, an
        error `is_retryable` if the column says *yes*. It `is_transient` if the column says *yes*,
        *with a new id* or *if idempotent*.",
    );
    page.block("## Codes");
    let mut all = Status::ALL.to_vec();
    all.retain(|status| *status != Status::Ok);
    all.sort_by_key(|status| status.code());
    let row = |status: Status| {
        let may_apply = if status.is_indefinite() {
            "**yes**"
        } else {
            "no"
        };
        let retry = match status.retry() {
            Retry::Safe => "yes",
            Retry::WithNewId => "with a new id",
            Retry::IfIdempotent => "if idempotent",
            Retry::FromStart => "from the start",
            Retry::AfterRepair => "after a repair",
            _ => "no",
        };
        [
            format!("`{status}`"),
            status.http().to_string(),
            status.exit_code().to_string(),
            may_apply.to_owned(),
            retry.to_owned(),
            status.sentence().to_owned(),
        ]
    };
    page.table(
        [
            "Code",
            "HTTP",
            "Exit",
            "May still apply",
            "Retry",
            "Meaning",
        ],
        all.into_iter().map(row),
    );
    page.text(&format!(
        "Success has the code `{}`. One more code exists only on the command line: `dunlin lock`
        reports `LOCK_LOST`, with exit code 9, if it loses the lock while its command runs. \
        `dunlin chaos run --json` reports `COMMAND_FAILED`, with the exit code of its command.",
        Status::Ok
    ));

    page.block("## Exit codes");
    let help = Home::new().dunlin("--help").expect(0);
    let (_, codes) = help.text().split_once("Exit codes:\n").expect("listed");
    let (codes, rest): (Vec<_>, Vec<_>) = codes.lines().partition(|line| line.starts_with("  "));
    let codes = codes.iter().filter_map(|line| line.trim().split_once("  "));
    let codes: Vec<_> = codes.map(|(n, text)| [n.into(), text.into()]).collect();
    for status in Status::ALL {
        let is_explained = |[code, _]: &[String; 2]| *code == status.exit_code().to_string();
        assert!(codes.iter().any(is_explained), "--help lacks {status}");
    }
    page.table(["Exit", "Meaning"], codes);
    page.text(&rest.join(" "));
    page.assert_is("docs/reference/errors.md");
}
