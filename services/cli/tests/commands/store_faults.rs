//! Store faults, against every store and every user of a store: entities, mailboxes, maps and documents.
//!
//! A fault is a function of a [`Scene`], and a row in the table below. Each cell is a test.

mod database;
mod nodes;
mod scene;
mod users;

use self::scene::{Scene, Store};

macro_rules! faults {
    ($($module:ident::$fault:ident: $($store:ident),+;)+) => {
        $(mod $fault {
            $(faults!(@$store crate::store_faults::$module::$fault);)+
        })+
    };
    (@file $fault:path) => { faults!(@test file, File, $fault,); };
    (@postgres $fault:path) => {
        faults!(@test postgres, Postgres, $fault, #[ignore = "needs PostgreSQL; .ci/run runs it"]);
    };
    (@pgbouncer $fault:path) => {
        faults!(@test pooled_postgres, Pooled, $fault, #[ignore = "needs PostgreSQL and PgBouncer; .ci/run runs it"]);
    };
    (@test $name:ident, $store:ident, $fault:path, $(#[$attribute:meta])?) => {
        // The users keep writing while a fault waits for a program of PostgreSQL.
        #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
        $(#[$attribute])?
        async fn $name() {
            Box::pin($fault(super::Scene::new(super::Store::$store))).await;
        }
    };
}

faults! {
    nodes::a_pause_and_a_kill_lose_nothing: file, postgres, pgbouncer;
    database::strict_defaults_locks_and_cancels_fail_no_call_of_a_restricted_role: postgres, pgbouncer;
    database::a_restart_and_a_promotion_fail_no_call: postgres, pgbouncer;
}
