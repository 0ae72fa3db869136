//! A job takes the state, a context and its message, and returns nothing or a `Result`.

use std::time::Duration;

use qmesh::Context;

struct Pad;

impl Pad {
    fn without_context(&mut self) {}

    fn with_message(&mut self, _cx: &Context, _line: String) {}

    fn with_output(&mut self, _cx: &Context) -> u64 {
        0
    }

    fn request(&mut self, cx: &Context) {
        let me = cx.myself(self);
        me.after(Duration::ZERO, Self::without_context).detach();
        me.after(Duration::ZERO, Self::with_output).detach();
        me.pipe(async { 7_u64 }, Self::with_message).detach();
    }
}

fn main() {}
