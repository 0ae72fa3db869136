//! The `Sync` bound that a contract with a `&self` method puts on its service.

/// Service state that `&self` calls can share between threads. The compiler prints this trait's name when the
/// state is not `Sync`, so the name explains the fix.
pub trait SyncUnlessAllMethodsTakeMutSelf: Sync {}

impl<T: Sync> SyncUnlessAllMethodsTakeMutSelf for T {}
