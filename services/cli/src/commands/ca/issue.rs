//! `qmesh ca issue`: issues or renews a certificate, and writes its files.

use std::path::{Path, PathBuf};

use qmesh::{
    files,
    identity::{Credentials, IdentityError, IssueOptions, PrivateKey, Role},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, bold},
    text,
};
use serde_json::json;

use crate::connect::{authority::AuthorityArgs, identity};

/// Returns the options for renewing the certificate in `out`: the same role and the same key.
pub(super) fn renewal_options(
    name: &str,
    out: &Path,
    authority: &AuthorityArgs,
) -> anyhow::Result<IssueOptions> {
    let revoked = authority.open()?.revocations()?;
    let files = [format!("{name}.pem"), format!("{name}.key.pem"), "authority.pem".to_owned()];
    let [certificate, key, authority] = files.map(|file| out.join(file));
    let read = |path: &Path| {
        files::read_text(path, files::BYTES_MAX).map_err(|error| {
            let what = format!("cannot read {}: {error}", path.display());
            Problem::new(Exit::Failed, what).hint(
                "name the directory with its files: --out DIR\n\
                 nodes that use a data directory renew their certificates automatically",
            )
        })
    };
    let key_pem = read(&key)?;
    let current = Credentials::from_pem(&read(&certificate)?, &key_pem, &read(&authority)?)
        .map_err(|error| identity::name_certificate_file(error, &certificate, &key, &authority))?;
    if revoked.is_some_and(|list| list.revokes(&current.peer_identity())) {
        let what = format!("the certificate in {} was revoked, and its key with it", certificate.display());
        return Err(Problem::new(Exit::Failed, what)
            .hint("issue one with a new key, in a new directory: `qmesh ca issue NAME --out DIR`, or `ca grant` likewise")
            .into());
    }
    let mut options = IssueOptions::renewal_of(&current.peer_identity())?;
    options.key = Some(PrivateKey::from_pem(&key_pem)?);
    Ok(options)
}

/// Issues a certificate, and returns the paths of the certificate, the key and the CA's certificate.
pub(super) fn write(
    options: &IssueOptions,
    out: &Path,
    authority: &AuthorityArgs,
    output: OutputFormat,
) -> anyhow::Result<(Credentials, [PathBuf; 3])> {
    let authority = authority.open()?;
    let name = &options.name;
    // Check this before issuing, so that the CA records no certificate that was never written.
    let key = out.join(format!("{name}.key.pem"));
    if options.key.is_none() && key.exists() {
        return Err(Problem::new(Exit::Failed, IdentityError::KeyExists(key).to_string())
            .hint("or renew its certificate and keep the key: --renew")
            .into());
    }
    let issued = authority.issue_with(options)?;
    let credentials = issued.credentials()?;
    // The list comes first, because a running node reads it when its certificate changes.
    match authority.revocations() {
        Ok(list) => list.map_or(Ok(()), |list| credentials.store_revocations(&list, out))?,
        Err(error) => output::notice(&format!("warning: the revocations are not included: {error}"), output),
    }
    Ok((credentials, issued.write(out)?))
}

/// Issues a certificate, prints its files, and returns the path of the certificate.
pub(super) fn run(
    options: &IssueOptions,
    out: &Path,
    authority: &AuthorityArgs,
    output: OutputFormat,
) -> anyhow::Result<PathBuf> {
    let (credentials, [certificate, key, authority_file]) = write(options, out, authority, output)?;
    let (name, role, id) = (&options.name, options.role, credentials.id().to_string());
    if output == OutputFormat::Json {
        let files = json!({"certificate": certificate, "key": key, "authority": authority_file});
        let report = json!({
            "name": name, "role": role.to_string(), "mesh": credentials.mesh(), "id": id, "files": files,
        });
        output::json(&report)?;
        return Ok(certificate);
    }
    output::line(format!("{role} {} of mesh {}\n", bold(name), bold(credentials.mesh())))?;
    let mut files = Table::new(["", ""]);
    for (what, value) in [
        ("id", id),
        ("certificate", text::path(&certificate)),
        ("private key", text::path(&key)),
        ("authority", text::path(&authority_file)),
    ] {
        files.row([TableCell::new(format!("  {what}"), Shade::Faint), TableCell::new(value, Shade::Plain)]);
    }
    files.print()?;
    Ok(certificate)
}

/// Prints instructions for using the files.
pub(super) fn print_next_step(
    options: &IssueOptions,
    renewed: bool,
    certificate: &Path,
) -> anyhow::Result<()> {
    if renewed {
        output::line("\nCopy the files over the old ones.")?;
        if options.role == Role::Node {
            output::line("A running node loads them within seconds.")?;
        }
        return Ok(());
    }
    let certificate = text::path(certificate);
    let command = match options.role {
        Role::Node => format!(
            "serve echo.Echo --cert {certificate} \\\n    --listen quic://0.0.0.0:4433 \
             --seed quic://SEED_HOST:4433"
        ),
        Role::Client => format!("nodes --cert {certificate} --node quic://HOST:4433"),
    };
    let qmesh = text::program();
    output::line(format!(
        "\nCopy the directory to the other host, and run there:\n\n  {}",
        bold(&format!("{qmesh} {command}"))
    ))?;
    Ok(())
}
