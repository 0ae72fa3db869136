//! Selects who signs a change of the policy: an operator with a grant, or the root CA.

use std::{env, path::PathBuf};

use qmesh::{
    Authority,
    diagnostics::{ControlClient, ControlError},
    files,
    policy::{Operator, Right, Signer},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::OutputFormat,
    text,
};

use super::{
    Target,
    authority::{AuthorityArgs, client_of},
    identity::{NamedIdentity, client_identity},
};
use crate::operator_dir::OperatorDir;

/// Flags of the commands that read or change the policy.
#[derive(Debug, clap::Args)]
pub(crate) struct OperatorArgs {
    /// Use the root CA in this directory (default without --cert: `authority` in the data directory).
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The rights of the certificate, from `qmesh ca grant` (default: NAME.grant beside NAME.pem).
    #[arg(long, value_name = "FILE", conflicts_with = "dir", requires = "cert")]
    grant: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// The key that signs changes.
pub(crate) enum SigningKey {
    Root(Authority),
    Operator(Operator),
}

impl OperatorArgs {
    /// The defaults, for a command without these flags.
    pub(crate) fn of(target: &Target) -> Self {
        Self { dir: None, grant: None, target: target.clone() }
    }

    /// Whether there is a key that may replace the policy file and drain.
    pub(crate) fn may_sign_policy(&self) -> bool {
        match self.operator() {
            Ok(Some((SigningKey::Operator(operator), ..))) => {
                [Right::Policy, Right::Drain].iter().all(|right| operator.grant().rights().contains(right))
            }
            Ok(_) => self.root().is_ok(),
            Err(_no_grant) => false,
        }
    }

    /// Connects for a query, which needs no rights.
    pub(crate) async fn connect(&self) -> anyhow::Result<ControlClient> {
        let caller =
            if self.dir.is_some() { self.root()?.1 } else { client_identity(&self.target.identity)? };
        self.target.connect_as(&caller).await
    }

    /// Like [`Target::reconnect`].
    pub(crate) async fn reconnect(
        &self,
        lost: ControlError,
        output: OutputFormat,
    ) -> anyhow::Result<ControlClient> {
        self.target.reconnect_with(Box::pin(self.connect()), lost, output).await
    }

    /// Connects for a change. Also returns the key, and its directory.
    pub(crate) async fn connect_to_change(&self) -> anyhow::Result<(ControlClient, SigningKey, OperatorDir)> {
        let (key, caller, dir) = match self.operator()? {
            Some(operator) => operator,
            None => self.root()?,
        };
        let node = self.target.connect_as(&caller).await?;
        Ok((node, key, OperatorDir::new(&dir, caller.identity.mesh())))
    }

    fn authority(&self) -> AuthorityArgs {
        AuthorityArgs { dir: self.dir.clone(), data_dir: self.target.identity.data_dir.clone() }
    }

    /// Whether a certificate is named by its flag. One that is only in the environment may be meant for other commands.
    fn names_certificate(&self) -> bool {
        self.target
            .identity
            .cert
            .as_ref()
            .is_some_and(|cert| env::var_os("QMESH_CERT").is_none_or(|it| it != *cert))
    }

    fn root(&self) -> anyhow::Result<(SigningKey, NamedIdentity, PathBuf)> {
        if self.names_certificate() {
            return Err(
                Problem::usage("--dir selects the root CA, and --cert an operator: leave one out").into()
            );
        }
        let authority = self.authority().open().map_err(|error| {
            Problem::new(Exit::Failed, error.to_string())
                .hint("without the root key, use --cert FILE from `qmesh ca grant`")
        })?;
        let caller = client_of(&authority);
        Ok((SigningKey::Root(authority), caller, self.authority().dir()))
    }

    fn operator(&self) -> anyhow::Result<Option<(SigningKey, NamedIdentity, PathBuf)>> {
        let Some(cert) = self.target.identity.cert.as_ref().filter(|_| self.dir.is_none()) else {
            return Ok(None);
        };
        let file = self.grant.clone().unwrap_or_else(|| cert.with_extension("grant"));
        if self.grant.is_none()
            && !file.exists()
            && !self.names_certificate()
            && self.authority().open().is_ok()
        {
            return Ok(None);
        }
        let caller = client_identity(&self.target.identity)?;
        let unusable = |why: String| {
            Problem::new(Exit::Failed, format!("cannot use the grant {}: {why}", text::path(&file)))
                .hint(format!("where the root CA is, grant rights with `qmesh ca grant {}`", caller.name))
        };
        let grant = files::read_text(&file, files::BYTES_MAX).map_err(|error| unusable(error.to_string()))?;
        let credentials = caller.identity.client_credentials(&caller.name)?;
        let operator = Operator::new(credentials, &grant)
            .map_err(|error| unusable(error.to_string().replace("policy", "grant")))?;
        Ok(Some((SigningKey::Operator(operator), caller, cert.with_file_name("."))))
    }
}

impl SigningKey {
    pub(crate) fn signer(&self) -> Signer<'_> {
        match self {
            Self::Root(authority) => authority.into(),
            Self::Operator(operator) => operator.into(),
        }
    }
}
