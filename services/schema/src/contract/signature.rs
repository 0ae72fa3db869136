//! The signature of a method that no Rust trait declares.

use std::fmt;

/// Displays a method in the syntax of [`qmesh::description::MethodDescription::signature`]. `T` displays a type.
#[derive(Debug)]
pub struct Signature<'a, T> {
    /// The name in the mesh.
    pub name: &'a str,
    /// The names and types of the parameters, without the stream.
    pub parameters: Vec<(&'a str, T)>,
    /// The item of the stream that the method takes.
    pub upload_item: Option<T>,
    /// The reply type, or the item type if the method returns a stream.
    pub answer: T,
    /// The method returns a stream.
    pub download: bool,
    /// The caller gets no reply.
    pub one_way: bool,
}

impl<T: fmt::Display> fmt::Display for Signature<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parameters = self.parameters.iter().map(|(name, ty)| format!("{name}: {ty}"));
        let upload = self.upload_item.iter().map(|item| format!("upload: Receiver<{item}>"));
        let list = Vec::from_iter(parameters.chain(upload)).join(", ");
        write!(f, "{}({list}) ", self.name)?;
        match (self.one_way, self.download) {
            (true, _) => f.write_str("one-way"),
            (false, true) => write!(f, "-> Receiver<{}>", self.answer),
            (false, false) => write!(f, "-> {}", self.answer),
        }
    }
}
