//! A macro that exposes the rustc command line that cargo used to compile a test.
//!
//! A test that compiles code needs to know where its libraries are, but cargo passes that only to
//! rustc. A macro runs inside rustc, and can read its arguments.

use std::env;

use proc_macro::TokenStream;

/// Expands to an array of `&str`: the path of rustc, followed by the edition and the library options.
///
/// # Panics
/// Panics if the path of the running rustc cannot be determined.
#[proc_macro]
pub fn rustc_command(_input: TokenStream) -> TokenStream {
    let compiler = env::current_exe().expect("the path of rustc is available");
    let mut command = vec![compiler.display().to_string()];
    let mut arguments = env::args().skip(1);
    while let Some(argument) = arguments.next() {
        if argument.starts_with("--edition=") {
            command.push(argument);
        } else if ["--extern", "-L", "--target"].contains(&argument.as_str()) {
            command.push(argument);
            command.extend(arguments.next());
        }
    }
    format!("{command:?}").parse().expect("the Debug form of a list of strings is a Rust array")
}
