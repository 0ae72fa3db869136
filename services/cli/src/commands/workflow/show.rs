//! `qmesh workflow show`: the view of a run, with all its pages.

use heck::ToSnakeCase as _;
use qmesh::inspect::{Cell, CellKind, Request, Table, View};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
};
use serde_json::{Value, json};

use super::{
    RunArgs,
    connection::{Connection, Info, Run},
};
use crate::commands::inspect::print;

pub(super) async fn run(RunArgs { workflow, id }: RunArgs, output: OutputFormat) -> anyhow::Result<()> {
    let mut node = Connection::open(&workflow).await?;
    if output == OutputFormat::Json {
        // The status comes first, so that a run that has ended has its whole timeline.
        let mut info: Info = node.call_admin("status", json!({ "id": id })).await?;
        let view = whole_view(&mut node, &id).await?;
        let fields = view.fields.iter().filter(|(label, _)| ["parent", "trace"].contains(&&**label));
        info.rest.extend(fields.map(|(label, cell)| (label.clone(), value(cell))));
        info.rest.extend(view.tables.iter().map(|table| (table.title.to_snake_case(), objects(table))));
        output::json(&Run { workflow: node.workflow, id, info })?;
    } else {
        print::view(&whole_view(&mut node, &id).await?)?;
    }
    node.client.close().await;
    Ok(())
}

async fn whole_view(node: &mut Connection, id: &str) -> Result<View, Problem> {
    let mut request = Request::new(&["run", id]);
    let mut view: View = node.call_admin("inspect", json!({ "request": request })).await?;
    // They would be printed as flags of `qmesh inspect`.
    view.actions.clear();
    for table in &mut view.tables {
        while let Some(cursor) = table.next.take() {
            request.after.insert(table.title.clone(), cursor);
            let next: View = node.call_admin("inspect", json!({ "request": request })).await?;
            if let Some(page) = next.tables.into_iter().find(|page| page.title == table.title) {
                table.rows.extend(page.rows);
                table.next = page.next;
            }
        }
    }
    Ok(view)
}

/// The rows, with a field for each column.
fn objects(table: &Table) -> Value {
    let names = table.columns.iter().map(|column| column.replace('#', "number").to_snake_case());
    table.rows.iter().map(|row| Value::from_iter(names.clone().zip(row.cells.iter().map(value)))).collect()
}

/// Times and durations become milliseconds.
fn value(cell: &Cell) -> Value {
    match cell.order.or_else(|| cell.text.parse().ok()) {
        Some(number) if cell.kind != CellKind::Text => number.into(),
        _ if cell.text.is_empty() => Value::Null,
        _ => cell.text.clone().into(),
    }
}
