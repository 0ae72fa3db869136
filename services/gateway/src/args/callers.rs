//! Command-line flags for authenticating external clients at any listener.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
};

use qmesh::{
    __cli::{https_proxy, parse::paths},
    ProgramError, files,
};
use qmesh_ingress::{Callers, CallersError, JwtIssuer};

/// Command-line flags for authenticating external clients.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Callers from outside of the mesh")]
pub struct CallerArgs {
    /// A file of bearer tokens. Each line has a name and a token; its bearer is client/NAME. Changes apply
    /// within seconds.
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    tokens: Option<PathBuf>,
    /// Accept the JWTs of this issuer, exactly as their claim iss spells it. `qmesh subject` prints the name
    /// that a token's subject gets.
    #[arg(long, value_name = "ISSUER", requires = "jwt_audience")]
    jwt_issuer: Option<String>,
    /// The required audience of a JWT.
    #[arg(long, value_name = "AUDIENCE", requires = "jwt_issuer")]
    jwt_audience: Option<String>,
    /// The issuer's key set (JWKS), as an https:// URL or a file (default: OpenID Connect discovery at the
    /// issuer). Rotated keys apply without a restart. HTTPS_PROXY and NO_PROXY apply.
    #[arg(long, value_name = "URL|FILE", requires = "jwt_issuer", value_parser = paths::parser())]
    jwt_keys: Option<PathBuf>,
    /// A PEM file with the CAs to trust for the issuer's web server (default: the system's).
    #[arg(long, value_name = "FILE", requires = "jwt_issuer", value_parser = paths::parser())]
    jwt_authority: Option<PathBuf>,
    /// The claim that names the caller, for example email (default: sub).
    #[arg(long, value_name = "CLAIM", requires = "jwt_issuer")]
    jwt_name_claim: Option<String>,
    /// The claim that holds the audience, for example client_id (default: aud).
    #[arg(long, value_name = "CLAIM", requires = "jwt_issuer")]
    jwt_audience_claim: Option<String>,
    /// Admit clients that have neither a mesh certificate nor a token as client/NAME, for example anonymous.
    #[arg(long, value_name = "NAME")]
    pub(super) without_proof: Option<String>,
    /// The result of the first [`read`](Self::read), so that all listeners share one token file and key set.
    #[arg(skip)]
    loaded: OnceLock<Callers>,
}

impl CallerArgs {
    /// Loads the token and key files.
    ///
    /// # Errors
    /// A file, a URL or a name is invalid.
    pub fn read(&self) -> Result<Callers, ProgramError> {
        if let Some(callers) = self.loaded.get() {
            return Ok(callers.clone());
        }
        let invalid = |why: CallersError| ProgramError::usage(why.to_string());
        let callers = self.tokens.iter().try_fold(Callers::new(), Callers::token_file).map_err(invalid)?;
        let callers = self.issuer()?.into_iter().try_fold(callers, Callers::jwt_issuer).map_err(|why| {
            let hint = "name its key set: --jwt-keys URL or FILE";
            if self.jwt_keys.is_none() && self.jwt_authority.is_none() {
                invalid(why).hint(hint)
            } else {
                invalid(why)
            }
        })?;
        let callers = self.without_proof.as_deref().into_iter().try_fold(callers, Callers::without_proof);
        let callers = callers.map_err(invalid)?;
        Ok(self.loaded.get_or_init(|| callers).clone())
    }

    /// Returns whether a mesh certificate is the only way to authenticate.
    #[must_use]
    pub const fn need_certificates(&self) -> bool {
        self.tokens.is_none() && self.jwt_issuer.is_none() && self.without_proof.is_none()
    }

    fn issuer(&self) -> Result<Option<JwtIssuer>, ProgramError> {
        let (Some(name), Some(audience)) = (&self.jwt_issuer, &self.jwt_audience) else { return Ok(None) };
        let issuer = self.jwt_name_claim.iter().fold(JwtIssuer::new(name, audience), JwtIssuer::name_claim);
        let issuer = self.jwt_audience_claim.iter().fold(issuer, JwtIssuer::audience_claim);
        let url = self.jwt_keys.as_deref().and_then(Path::to_str).filter(|keys| keys.contains("://"));
        if let (Some(path), None) = (&self.jwt_keys, url) {
            return Ok(Some(issuer.keys_file(path)));
        }
        let mut issuer = url.into_iter().fold(issuer, JwtIssuer::keys_url);
        if let Some(path) = &self.jwt_authority {
            let unreadable = |error| ProgramError::usage(format!("{}: {error}", path.display()));
            issuer = issuer.authorities(files::read_text(path, files::BYTES_MAX).map_err(unreadable)?);
        }
        let proxy = https_proxy().unwrap_or_else(|error| {
            tracing::warn!(target: "qmesh::callers", %error, "HTTPS_PROXY is ignored");
            None
        });
        Ok(Some(proxy.into_iter().fold(issuer, JwtIssuer::proxy)))
    }
}
