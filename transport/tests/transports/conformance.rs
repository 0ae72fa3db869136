//! The conformance suite: the guarantees of sessions and channels, checked for every transport.
//!
//! Each test is a generic function over a [`Fixture`]. The lists below run
//! every test against every transport. A new transport needs a fixture and one more line.

mod channels;
mod fixture;
mod handshakes;
mod life;
mod memory;
mod quic;
mod relayed;
mod sessions;
#[cfg(unix)]
mod stdio;
mod tcp;
#[cfg(unix)]
mod unix;
mod websocket;

use self::{
    fixture::{Endpoint, Fixture, Pair, assert_delivers, mesh, read_all, with_timeout},
    life::bind_in_runtime,
    memory::MemoryFixture,
    tcp::TcpFixture,
};

/// Runs every test of the suite against a fixture.
macro_rules! suite {
    ($transport:ident, $fixture:ty, $($test_args:tt)*) => {
        mod $transport {
            suite!(@each $fixture, ($($test_args)*), channels: {
                either_side_opens_and_the_other_accepts,
                a_half_close_ends_one_direction_only,
                a_large_transfer_arrives_whole,
                delivered_data_is_readable_after_the_session_closes,
                a_reset_reaches_the_reader_with_its_code,
                a_reset_after_finish_has_no_effect,
                a_stop_reaches_the_writer_with_its_code,
                reading_after_stop_fails,
                writing_after_finish_or_reset_fails,
                a_writer_dropped_unfinished_never_looks_complete,
                a_reader_dropped_early_stops_the_writer,
                a_stalled_reader_blocks_only_its_own_channel,
                a_thousand_concurrent_channels_do_not_mix_their_data,
                opening_beyond_the_limit_waits_for_a_channel_to_close,
                a_cancelled_accept_loses_no_channel,
            });
            suite!(@each $fixture, ($($test_args)*), sessions: {
                both_sides_report_the_peers_identity_and_address,
                a_close_tells_the_peer_its_code_and_reason,
                the_close_reason_never_changes,
                dropping_the_last_handle_closes,
                pending_operations_fail_when_the_session_closes,
                a_cancelled_wait_releases_its_waker,
                a_killed_peer_is_detected,
                a_restarted_node_resets_its_old_sessions,
                an_idle_session_stays_open,
                two_nodes_dial_each_other,
                a_closed_listener_rejects_dials_and_keeps_sessions_open,
            });
            suite!(@each $fixture, ($($test_args)*), handshakes: {
                an_unexpected_node_is_refused,
                the_expected_node_is_not_refused,
                a_dialer_refuses_another_authority,
                an_acceptor_refuses_another_authority,
                another_mesh_is_refused,
                an_expired_acceptor_is_refused,
                an_expired_dialer_is_refused,
                a_not_yet_valid_acceptor_is_refused,
                a_not_yet_valid_dialer_is_refused,
                a_client_is_not_dialled,
                a_client_may_dial,
                dialling_an_unused_address_fails,
                another_scheme_is_refused,
                dropping_an_incoming_peer_fails_its_dial,
                a_stalled_handshake_times_out_and_blocks_no_other,
            });
        }
    };
    (@each $fixture:ty, $args:tt, $module:ident: { $($test:ident,)* }) => { $( suite!(@one $fixture, $args, $module, $test); )* };
    (@one $fixture:ty, ($($args:tt)*), $module:ident, $test:ident) => {
        #[tokio::test($($args)*)]
        async fn $test() {
            super::with_timeout(super::$module::$test(&<$fixture>::default())).await;
        }
    };
}

suite!(over_quic, super::quic::QuicFixture,);
suite!(over_tcp, super::TcpFixture,);
#[cfg(unix)]
suite!(over_unix, super::unix::UnixFixture,);
suite!(over_ws, super::websocket::WsFixture,);
suite!(over_wss, super::websocket::WssFixture,);
#[cfg(unix)]
suite!(over_stdio, super::stdio::StdioFixture,);
suite!(over_relay, super::relayed::RelayedFixture, start_paused = true);
suite!(over_memory, super::MemoryFixture, start_paused = true);
