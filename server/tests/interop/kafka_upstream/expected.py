"""Patterns of the tests that fail on Sprawl, each with its reason."""

FAILURES = [
    # There is no topic __consumer_offsets.
    r"kgo\.(TestConsumeRegex(ShareSkipsInternal)?|Test848RegexBrokerResolves)$",
    # Broker configs are read-only.
    r"0081\.do_test_(Incremental)?AlterConfigs$",
    # A marker takes no offset.
    r"0103\.do_test_txn_abort_control_message_leader_epoch$",
    # ACLs need authentication.
    r"\.(0109|0115|0119)$",
    # The client is built without zstd.
    r"0171\.do_test_all_compression_codecs$",
    # The first share fetch returns the records of all partitions.
    r"0172\.do_test_mixed_ack_mode_same_group$",
    r"0179\.do_test_destroy_with_(ex|im)plicit_ack$",
    # Share groups read only committed records, and a marker takes no offset.
    r"0177\.(?!do_test_committed_transaction$)",
    # A share fetch returns at least one record.
    r"0180\.test_fetch_max_bytes_zero_returns_no_records$",
]
