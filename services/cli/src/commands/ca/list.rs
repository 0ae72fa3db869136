//! `qmesh ca list`: lists the issued certificates and the revocations.

use qmesh::{
    __cli::local_time,
    Authority,
    diagnostics::IssuedInfo,
    identity::{RevocationList, RevokedOwner},
};
use qmesh_terminal::output::{self, OutputFormat, Shade, Table, TableCell, bold, notice};
use serde_json::{Value, json};

use super::{
    MeshArgs,
    inventory::{Inventory, State},
};

/// Number of characters of a key id in the table.
const ID_CHARS: usize = 8;

/// Lists what the local CA and the running issuers have issued.
///
/// # Errors
/// The CA's files cannot be read, or the node that `--node` names does not respond.
pub(super) async fn run(args: &MeshArgs, output: OutputFormat) -> anyhow::Result<()> {
    let authority = args.authority.open()?;
    let mut node = match args.connect(&authority).await {
        Err(error) if args.node.is_some() => return Err(error),
        connected => connected.ok(),
    };
    let inventory = Inventory::collect(&authority, node.as_mut()).await?;
    if let Some(node) = node {
        node.close().await;
    }
    let list = authority.revocations()?;
    let revoked: Vec<_> = list.iter().flat_map(RevocationList::revoked).collect();
    if output == OutputFormat::Json {
        return print_json(&authority, &inventory, list.map(|list| list.number()), &revoked);
    }
    print_issued(&authority, &inventory)?;
    print_revoked(revoked)?;
    if authority.is_replacing() {
        output::line(
            "\nThe authority is being replaced. When nothing is outdated: qmesh ca rotate --finish",
        )?;
    }
    inventory.gaps.iter().for_each(|gap| notice(gap, output));
    Ok(())
}

fn print_json(
    authority: &Authority,
    inventory: &Inventory,
    number: Option<u64>,
    revoked: &[RevokedOwner],
) -> anyhow::Result<()> {
    let root = authority.root_id().to_string();
    let certificate = |info: &IssuedInfo| {
        json!({
            "name": info.name, "role": info.role, "id": info.id, "issued_by": info.issued_by,
            "expires": info.expires, "state": State::of(info, &root).as_str(),
        })
    };
    // An owner's `number` is the revocation time, in Unix ms.
    let owner = |RevokedOwner { name, role, number, .. }: &RevokedOwner| {
        json!({
            "name": name, "role": role.to_string(), "number": number,
        })
    };
    Ok(output::json(&json!({
        "mesh": authority.mesh(), "authority": root, "rotating": authority.is_replacing(),
        "issued": inventory.issued().map(certificate).collect::<Value>(), "gaps": inventory.gaps,
        "number": number, "revoked": revoked.iter().map(owner).collect::<Value>(),
    }))?)
}

fn print_issued(authority: &Authority, inventory: &Inventory) -> anyhow::Result<()> {
    if inventory.issued().next().is_none() {
        return Ok(output::line(format!("no certificates of mesh {} are recorded", bold(authority.mesh())))?);
    }
    let root = authority.root_id().to_string();
    let mut table = Table::new(["NAME", "ROLE", "KEY", "ISSUED BY", "EXPIRES", "STATE"]);
    for info in inventory.issued() {
        table.row([
            TableCell::new(info.name.clone(), Shade::Name),
            TableCell::new(info.role.clone(), Shade::Plain),
            TableCell::new(info.id.chars().take(ID_CHARS).collect::<String>(), Shade::Faint),
            TableCell::new(info.issued_by.as_deref().unwrap_or("(root)").to_owned(), Shade::Plain),
            TableCell::new(local_time::second(info.expires.saturating_mul(1000)), Shade::Plain),
            TableCell::new(State::of(info, &root).as_str().to_owned(), Shade::Plain),
        ]);
    }
    Ok(table.print()?)
}

fn print_revoked(revoked: Vec<RevokedOwner>) -> anyhow::Result<()> {
    if revoked.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["NAME", "ROLE", "REVOKED"]);
    for owner in revoked {
        table.row([
            TableCell::new(owner.name, Shade::Name),
            TableCell::new(owner.role.to_string(), Shade::Plain),
            TableCell::new(local_time::second(owner.number), Shade::Plain),
        ]);
    }
    output::line("")?;
    table.print()?;
    Ok(output::line("\nCertificates that were issued before that time are refused, later ones are not.")?)
}
