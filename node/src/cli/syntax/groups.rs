//! The groups in which `dunlin --help` lists the commands. Clap has only one heading for them.

use clap::Command;

/// Each heading with its commands. A command that is not named goes under the last heading.
const GROUPS: [(&str, &str); 8] = [
    ("Getting started", "dev init chaos shell"),
    (
        "Keys",
        "put get delete cas incr append expire scan batch transact watch lock outcome",
    ),
    ("Merging keyspaces", "map set"),
    ("Files and backups", "cp import export backup restore"),
    ("Monitoring", "status top ring verify bench"),
    (
        "Running a cluster",
        "serve node cluster region repair recover upgrade clock",
    ),
    ("Keyspaces and access", "keyspace token context certificate"),
    ("Other commands", ""),
];

/// Gives the top-level command a help that lists its subcommands in groups.
pub(crate) fn apply(dunlin: Command) -> Command {
    let styles = dunlin.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let row = |name: &str, about: &str| format!("  {literal}{name:11}{literal:#}  {about}\n");
    let place = |command: &Command| {
        let found = GROUPS.iter().enumerate().find_map(|(group, (_, names))| {
            Some((
                group,
                names.split(' ').position(|it| it == command.get_name())?,
            ))
        });
        found.unwrap_or((GROUPS.len() - 1, 0))
    };
    let shown = dunlin.get_subcommands().filter(|it| !it.is_hide_set());
    let mut commands: Vec<_> = shown.map(|it| (place(it), it)).collect();
    commands.sort_by_key(|(place, _)| *place);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, (heading, _)) in GROUPS.iter().enumerate() {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for (_, command) in commands.iter().filter(|((own, _), _)| *own == group) {
            template += &row(command.get_name(), &summary(command));
        }
    }
    template += &row("help", "Print this message, or the help of a command");
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    dunlin.help_template(template)
}

fn summary(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string);
    let about = about.unwrap_or_default();
    match &Vec::from_iter(command.get_visible_aliases())[..] {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        aliases => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}
