"""Patterns of the tests that fail on Sprawl, each with its reason."""

FAILURES = [
    # There is no topic __consumer_offsets.
    r"kgo\.(TestConsumeRegex(ShareSkipsInternal)?|Test848RegexBrokerResolves)$",
    # Broker configs are read-only.
    r"0081\.do_test_(Incremental)?AlterConfigs$",
    # A marker takes no offset.
    r"0103\.do_test_txn_abort_control_message_leader_epoch$",
    # The client is built without zstd.
    r"0171\.do_test_all_compression_codecs$",
    # The first share fetch returns the records of all partitions.
    r"0172\.do_test_mixed_ack_mode_same_group$",
    r"0179\.do_test_destroy_with_(ex|im)plicit_ack$",
    # A share fetch returns at least one record.
    r"0180\.test_fetch_max_bytes_zero_returns_no_records$",
]

READ_COMMITTED_PASSED = "isolation.level=read_committed: PASS"

# These tests must pass their earlier steps. A failure is expected only if the log has the text.
LATE_FAILURES = {
    # A denial needs authentication, and with authentication these tests skip their ACL steps.
    r"\.(0109|0115|0119)$": "DENY needs authentication",
    # Share groups read only committed records.
    r"0177\.do_test_aborted_transaction$": READ_COMMITTED_PASSED,
    r"0177\.do_test_interleaved_producers$": READ_COMMITTED_PASSED,
    r"0177\.do_test_interval_abort_pattern$": READ_COMMITTED_PASSED,
    r"0177\.do_test_mixed_transactions$": READ_COMMITTED_PASSED,
    r"0177\.do_test_mixed_txn_non_txn$": READ_COMMITTED_PASSED,
    r"0177\.do_test_multi_partition_transactions$": READ_COMMITTED_PASSED,
    r"0177\.do_test_dynamic_uncommitted_to_committed$": "Phase 2: Aborted transaction",
    r"0177\.do_test_two_groups_different_isolation_levels$": "via read_uncommitted group",
    # A marker takes no offset.
    r"0177\.do_test_control_records_filtered$": "forbidden offset 1 at position 0",
    r"0177\.do_test_dynamic_committed_to_uncommitted_with_(release|reject)$": (
        "expected offset 4 (Msg3), got 2"
    ),
}
