//! A mesh of many nodes in one thread and in virtual time. Nodes join, leave, die, come back and
//! send false reports.
//!
//! Each guarantee of a membership protocol is a test function that takes the protocol. The list below runs
//! every function with every protocol.

#![expect(clippy::unwrap_used, reason = "a failing helper should fail the test")]
#![expect(clippy::print_stdout, reason = "prints measured times, to compare the protocols")]

mod attacks;
mod churn;
mod costs;
mod forge;
mod lifecycle;
mod network;
mod partition;

/// Runs every test of the suite over a protocol.
macro_rules! suite {
    ($name:ident, $protocol:expr) => {
        mod $name {
            use super::{churn, lifecycle, partition};

            suite!(@each $protocol, lifecycle: {
                fifty_nodes_detect_a_killed_node_within_two_seconds,
                two_nodes_see_each_other_as_soon_as_they_connect,
                a_silent_node_is_declared_dead_soon_after_its_session_is_lost,
                a_paused_node_declares_no_peer_dead,
                a_node_declared_dead_stays_unlisted_although_peers_still_report_it,
                a_suspected_node_stays_alive_while_any_peer_hears_from_it,
                a_change_reaches_all_peers_at_once,
                only_ready_nodes_are_endpoints,
                a_leaving_node_is_removed_within_an_interval_and_cannot_announce,
                leave_waits_up_to_two_intervals_for_acknowledgements,
                the_last_node_leaves_without_waiting,
                a_watch_reports_joins_updates_and_deaths_and_is_cancel_safe,
                a_restarted_node_replaces_its_previous_incarnation,
                a_node_whose_clock_went_back_replaces_its_previous_incarnation,
                restarting_gossip_keeps_all_nodes_listed,
                an_oversized_record_is_rejected_and_the_previous_record_stays_valid,
                forty_services_fit_into_a_record,
                a_full_mesh_rejects_another_node_and_counts_the_rejection,
                a_node_is_still_discovered_after_two_hundred_restarts,
                dead_nodes_are_evicted_for_new_nodes_when_the_mesh_is_full,
                a_dead_node_is_forgotten_but_idle_nodes_are_not,
                seventy_nodes_detect_a_dead_host_within_six_seconds,
                a_node_passes_on_the_records_that_were_pushed_to_it,
                records_that_fill_many_messages_reach_a_new_node,
                failure_detection_tolerates_five_percent_loss,
                failure_detection_tolerates_high_latency,
            });
            suite!(@each $protocol, churn: {
                a_lost_update_is_repaired_while_nodes_keep_failing,
                no_join_is_rejected_while_dead_nodes_can_be_evicted,
            });
            suite!(@each $protocol, partition: {
                a_short_partition_heals,
                a_peer_stays_alive_without_gossip_while_its_data_arrives,
                a_partition_of_fifty_nodes_heals,
                a_partition_heals_after_the_halves_forgot_each_other,
                a_partition_heals_just_before_the_halves_forget_each_other,
                a_node_keeps_its_generation_across_a_ten_minute_partition,
            });
            qmesh_test_support::also_in_full!(
                fifty_nodes_detect_a_killed_node_within_two_seconds,
                failure_detection_tolerates_five_percent_loss,
            );
        }
    };
    (@each $protocol:expr, $module:ident: { $($test:ident,)* }) => { $(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            $module::$test($protocol).await;
        }
    )* };
}

suite!(chitchat, qmesh_discovery::Protocol::Chitchat);
suite!(pulse, qmesh_discovery::Protocol::Pulse);
