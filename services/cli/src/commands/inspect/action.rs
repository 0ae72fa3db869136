//! Selects an action of a view, and builds its arguments from the command line.

use std::collections::BTreeMap;

use qmesh::{
    Json,
    inspect::{Action, InputKind, Row, View},
};
use qmesh_terminal::{exit::Problem, text::escaped};
use serde_json::json;

/// The flags that run an action.
#[derive(Debug, clap::Args)]
pub(super) struct ActionArgs {
    /// Run the action with this label, instead of showing the view.
    #[arg(long, value_name = "ACTION", requires = "service")]
    pub(super) run: Option<String>,
    /// Run the action of the row that has this text in its first column.
    #[arg(long, value_name = "TEXT", requires = "run")]
    pub(super) row: Option<String>,
    /// Set an input of the action.
    #[arg(long, value_name = "NAME=VALUE", value_parser = crate::parse::pairs::parse_pair, requires = "run")]
    set: Vec<(String, String)>,
    /// Confirm an action that cannot be undone.
    #[arg(long, requires = "run")]
    yes: bool,
}

impl ActionArgs {
    /// The actions of the view, or of the rows that `--row` selects.
    pub(super) fn offered<'a>(&self, view: &'a View) -> Vec<&'a Action> {
        let Some(text) = &self.row else { return view.actions.iter().collect() };
        let is_selected = |row: &&Row| row.cells.first().is_some_and(|cell| cell.text == *text);
        view.tables
            .iter()
            .flat_map(|table| &table.rows)
            .filter(is_selected)
            .flat_map(|row| &row.actions)
            .collect()
    }

    pub(super) fn find<'a>(&self, view: &'a View, label: &str) -> Result<&'a Action, Problem> {
        let offered = self.offered(view);
        match Vec::from_iter(offered.iter().filter(|action| action.label.eq_ignore_ascii_case(label)))[..] {
            [only] => Ok(only),
            [] => {
                let labels = Vec::from_iter(offered.iter().map(|action| escaped(&action.label))).join(", ");
                Err(Problem::usage(format!("there is no action {label:?} here")).hint(match &self.row {
                    _ if !labels.is_empty() => format!("the actions are: {labels}"),
                    Some(row) => {
                        format!(
                            "no row {row:?} with actions is on this page; --row needs the whole first cell"
                        )
                    }
                    None => "the action of a row needs --row".to_owned(),
                }))
            }
            _ => {
                Err(Problem::usage("several rows have this action")
                    .hint("open a view that has only one of them"))
            }
        }
    }

    /// Returns the arguments as JSON.
    pub(super) fn arguments(&self, action: &Action) -> anyhow::Result<String> {
        let mut given: BTreeMap<_, _> = self.set.iter().map(|(name, value)| (&**name, &**value)).collect();
        let mut arguments = BTreeMap::<_, Json>::new();
        for (name, json) in &action.arguments {
            arguments.insert(name, json.parse()?);
        }
        for input in &action.inputs {
            let name = &input.name;
            let json = match (input.kind, given.remove(&**name)) {
                (InputKind::Line | InputKind::Text, Some(text)) => json!(text).to_string(),
                (InputKind::Text, None) => json!("").to_string(),
                (InputKind::Switch, None) => false.to_string(),
                (_, Some(json)) => json.to_owned(),
                (_, None) => {
                    return Err(Problem::usage(format!("this action needs --set {name}=VALUE")).into());
                }
            };
            let invalid =
                |_| Problem::usage(format!("--set {name} needs a number, true, false or other JSON"));
            arguments.insert(name, json.parse().map_err(invalid)?);
        }
        if let Some(name) = given.keys().next() {
            return Err(Problem::usage(format!("this action has no input {name:?}")).into());
        }
        if let Some(question) = action.confirmation.as_ref().filter(|_| !self.yes) {
            return Err(Problem::usage(escaped(question)).hint("confirm with --yes").into());
        }
        Ok(serde_json::to_string(&arguments)?)
    }
}
