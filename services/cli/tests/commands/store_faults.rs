//! Store faults, against every store and every user of a store: entities, mailboxes, maps and documents.
//!
//! A fault is a function of a [`Scene`], and a row in the table below. Each cell is a test.

mod database;
mod losses;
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
    losses::a_missing_store_is_refused_until_it_is_accepted_for_a_backup: file, postgres;
    losses::a_lost_setting_confirms_nothing_until_it_is_back: postgres;
    losses::exports_and_imports_move_the_data_to_files_without_a_flag: postgres;
    losses::an_older_copy_is_reported_until_it_is_accepted: file, postgres;
    losses::a_copy_of_a_running_store_is_older_after_a_write_and_a_stop: file;
    losses::a_copy_of_a_running_store_is_older_after_a_write_and_a_crash: file, postgres;
    losses::a_copy_is_older_after_a_later_crash_of_the_host: file;
    losses::only_a_crash_of_the_host_leaves_a_doubt_about_the_last_writes: file;
    losses::the_latest_copy_takes_a_write_without_a_finding: file;
    losses::only_the_latest_copy_ends_the_finding: file, postgres;
    losses::the_latest_copy_lacks_a_write_to_an_older_one: file, postgres;
    losses::the_latest_copy_lacks_a_write_right_after_a_rollback: postgres;
    losses::an_older_copy_confirms_no_write_that_its_node_cannot_record: postgres;
    losses::a_return_to_the_latest_copy_ends_the_finding_of_an_idle_node: postgres;
    losses::a_node_without_a_record_reports_a_copy_that_was_found_older: file, postgres;
    losses::an_import_ends_the_finding_also_for_a_node_that_was_down: postgres;
    losses::a_database_that_loses_the_last_write_under_its_nodes_is_older: postgres;
    losses::a_database_without_the_last_session_of_a_mailbox_node_is_older: postgres;
    losses::a_copy_with_every_write_is_not_older_after_a_crash: file, postgres;
    losses::another_mesh_is_refused_until_it_accepts_the_stores: file, postgres;
    losses::a_store_that_is_replaced_under_its_node_confirms_nothing: file, postgres;
    losses::a_damaged_file_confirms_nothing_and_does_not_open_again: file;
    losses::a_node_is_not_ready_while_it_may_not_write: postgres;
    nodes::a_pause_and_a_kill_lose_nothing: file, postgres, pgbouncer;
    database::strict_defaults_locks_and_cancels_fail_no_call_of_a_restricted_role: postgres, pgbouncer;
    database::a_restart_and_a_promotion_fail_no_call: postgres, pgbouncer;
}
