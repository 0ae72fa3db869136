//! Has no code. Like `qmesh-features`, and also selects the workspace's features of `qmesh` and the crates below it.
