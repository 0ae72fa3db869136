//! libpq's password file: lines of `host:port:database:user:password`.

use std::{io, path::Path};

use qmesh::files;

use super::settings::{DEFAULT_HOST, Host, Settings};

/// Looks up the password for a host. As in libpq, an unusable file is skipped, since the server may not need
/// a password.
pub(super) fn password(settings: &Settings, host: &Host) -> Option<Vec<u8>> {
    let path = settings.passfiles.iter().find(|path| path.try_exists().unwrap_or(true))?;
    let file = read_secret(path).inspect_err(|why| {
        tracing::warn!(file = %path.display(), %why, "the password file of PostgreSQL is not used");
    });
    let name = if host.name == DEFAULT_HOST { "localhost" } else { &host.name };
    let user = settings.user.as_deref().unwrap_or_default();
    find(
        file.ok()?.as_bytes(),
        [name, &host.port.to_string(), settings.config.get_dbname().unwrap_or(user), user],
    )
}

/// Reads a file that holds a secret. Fails if users other than its owner have access to the file. If the
/// owner is root, the file's group may also have read access.
pub(super) fn read_secret(path: &Path) -> io::Result<String> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt as _;
        let file = path.metadata()?;
        if file.mode() & if file.uid() == 0 { 0o037 } else { 0o077 } != 0 {
            return Err(io::Error::other("other users have access to it; run chmod 600 on it"));
        }
    }
    files::read_text(path, files::BYTES_MAX)
}

/// The password of the first line that matches host, port, database and user.
pub(super) fn find(file: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let lines = file.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).find_map(|mut line| {
        for wanted in wanted {
            line = match line.strip_prefix(b"*:") {
                Some(rest) => rest,
                None => Some(field(line)).filter(|(field, _)| field == wanted.as_bytes())?.1?,
            };
        }
        Some(field(line).0)
    })
}

/// The first field without its escapes, and what follows its colon.
fn field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut field, mut bytes) = (Vec::new(), line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (field, Some(bytes.as_slice())),
            b'\\' => field.push(*bytes.next().unwrap_or(byte)),
            _ => field.push(*byte),
        }
    }
    (field, None)
}
