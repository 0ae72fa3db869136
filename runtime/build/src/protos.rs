//! The build script's options, and the steps from `.proto` files to Rust.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use prost_build::{Config, Module};
use protox::{Compiler, prost_reflect::FileDescriptor};

use crate::{
    BuildError, comments, files, modules,
    receivers::{Receiver, Receivers},
    services::{self, TraitGenerator},
};

/// A builder that generates contracts from `.proto` files.
#[derive(Clone, Debug)]
#[must_use = "nothing happens before `write`"]
pub struct Protos {
    folders: Vec<PathBuf>,
    files: Vec<PathBuf>,
    receivers: Receivers,
}

impl Protos {
    /// Creates a builder that searches this directory for files and their imports. The well-known types of
    /// `google/protobuf` are built in.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        Self { folders: vec![folder.into()], files: Vec::new(), receivers: Receivers::default() }
    }

    /// Adds a directory to the end of the search path.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folders.push(folder.into());
        self
    }

    /// Generates contracts for the services in this file. The path is written as in an `import`. Imported
    /// files contribute their messages, but not their services.
    pub fn file(mut self, file: impl Into<PathBuf>) -> Self {
        self.files.push(file.into());
        self
    }

    /// Gives `&self` to a method (`shop.v1.Cart.Total`) or to all methods of a service (`shop.v1.Cart`), so
    /// that their calls run concurrently. By default only methods with `idempotency_level = NO_SIDE_EFFECTS`
    /// take `&self`. A setting for a method overrides the setting for its service.
    ///
    /// Live queries treat `&self` methods as reads, so a `&self` method that modifies state must call
    /// `cx.changed()`.
    pub fn shared(mut self, name: impl Into<String>) -> Self {
        self.receivers.choose(name.into(), Receiver::Shared);
        self
    }

    /// Like [`shared`](Self::shared), but gives `&mut self`, so that each call runs alone.
    pub fn exclusive(mut self, name: impl Into<String>) -> Self {
        self.receivers.choose(name.into(), Receiver::Exclusive);
        self
    }

    /// Writes the generated code under `name`, for `qmesh::include_protos!` to include. Also tells cargo to
    /// run the build script again when a `.proto` file changes. A build script may call this several times
    /// with different names.
    ///
    /// # Errors
    /// A file is missing or invalid, or the code cannot be written.
    pub fn write(self, name: &str) -> Result<(), BuildError> {
        let compiler = self.compile()?;
        let pool = compiler.descriptor_pool();
        let named = compiler.files().filter(|file| !file.is_import());
        let named: Vec<_> = named.filter_map(|file| pool.get_file_by_name(file.name())).collect();
        let services: Vec<_> = named.iter().flat_map(FileDescriptor::services).collect();
        self.receivers.check(&services)?;
        services.iter().try_for_each(services::check)?;

        let folder = PathBuf::from(env::var_os("OUT_DIR").ok_or(BuildError::NoBuildScript)?);
        for service in &services {
            let path = folder.join(services::descriptors_file(name, service.full_name()));
            write_file(path, &files::descriptor_set(&service.parent_file()))?;
        }
        let path = folder.join(format!("{name}.rs"));
        let code =
            self.generate(name, &named).map_err(|cause| BuildError::Write { path: path.clone(), cause })?;
        write_file(path, code.as_bytes())?;
        compiler.files().filter_map(|file| file.path()).for_each(watch);
        Ok(())
    }

    fn compile(&self) -> Result<Compiler, BuildError> {
        if self.files.is_empty() {
            return Err(BuildError::NoFiles);
        }
        // Format with `Debug`, because only that output includes the line number.
        let invalid = |error: protox::Error| BuildError::Invalid(format!("{error:?}"));
        let mut compiler = Compiler::new(&self.folders).map_err(invalid)?;
        compiler.include_source_info(true).include_imports(true);
        for file in &self.files {
            if !self.folders.iter().any(|folder| folder.join(file).is_file()) {
                return Err(BuildError::NotFound { file: file.clone(), folders: self.folders.clone() });
            }
            compiler.open_file(file).map_err(invalid)?;
        }
        Ok(compiler)
    }

    fn generate(self, name: &str, named: &[FileDescriptor]) -> std::io::Result<String> {
        let used = files::with_used_imports(named);
        let requests = used.iter().map(|file| {
            let mut proto = file.file_descriptor_proto().clone();
            comments::mark_code_as_text(&mut proto);
            // Skip imported services and empty ones, since a contract needs at least one method.
            proto.service.retain(|service| named.contains(file) && !service.method.is_empty());
            (Module::from_protobuf_package_name(file.package_name()), proto)
        });
        let packages = Config::new()
            .prost_path("::qmesh::__private::prost")
            // Generate the well-known types too, because prost-types does not implement serde's traits.
            .compile_well_known_types()
            .bytes(["."])
            .type_attribute(".", "#[::qmesh::__private::protobuf_type]")
            .service_generator(Box::new(TraitGenerator {
                output: name.to_owned(),
                receivers: self.receivers,
            }))
            .generate(requests.collect())?;
        Ok(modules::nest(packages.into_iter().collect(), &used))
    }
}

fn write_file(path: PathBuf, content: &[u8]) -> Result<(), BuildError> {
    fs::write(&path, content).map_err(|cause| BuildError::Write { path, cause })
}

#[expect(clippy::print_stdout, reason = "cargo reads the output of a build script")]
fn watch(file: &Path) {
    println!("cargo::rerun-if-changed={}", file.display());
}
