//! Tests of the diagnosis of a missing leader, and of the peer file.

mod discovery {
    use basalt_core::internals::membership::state::discovery::{LeaderlessDiagnosis, Voter};

    fn render_diagnosis(reachable: &[bool], peers: &[(&str, &str)]) -> String {
        let voter = |(k, reachable): (usize, &bool)| Voter {
            name: format!("i{} at h{}:1", k + 1, k + 1),
            is_reachable: *reachable,
        };
        let owned = |(address, status): &(&str, &str)| (address.to_string(), status.to_string());
        let diagnosis = LeaderlessDiagnosis {
            group: "the ring".into(),
            voters: reachable.iter().enumerate().map(voter).collect(),
            peers: peers.iter().map(owned).collect(),
        };
        diagnosis.to_string()
    }

    #[test]
    fn diagnosis_lists_missing_voters_peers_and_remedy() {
        assert_eq!(
            render_diagnosis(&[true, false, false], &[("x:1", "does not answer")]),
            "the ring has no leader: this instance reaches 1 of 3 voters and 2 are needed; missing: i2 at h2:1, \
             i3 at h3:1; --peer x:1 does not answer; start the missing instances, and if their addresses have \
             changed, restart one side with --peer HOST:PORT of the other; if their data is lost, run `basalt recover`"
        );
        assert_eq!(
            render_diagnosis(&[true, true, false], &[]),
            "the ring has no leader: this instance reaches 2 of 3 voters; missing: i3 at h3:1; an election is \
             under way"
        );
    }
}

mod peer_file {
    use basalt_base::InstanceId;
    use basalt_consensus::raft::Membership;
    use uuid::Uuid;

    use basalt_core::internals::membership::state::peer_file::{PeerList, has_quorum_without};

    #[test]
    fn quorum_without_a_voter_needs_both_joint_configurations() {
        let has_quorum = |voters: &[u64], outgoing: &[u64]| {
            let ids = |all: &[u64]| all.iter().copied().map(InstanceId).collect();
            let membership = Membership {
                voters: ids(voters),
                voters_outgoing: ids(outgoing),
                ..Membership::default()
            };
            has_quorum_without(&membership, InstanceId(1))
        };
        assert!(has_quorum(&[1, 2, 3], &[]) && has_quorum(&[2], &[]) && !has_quorum(&[1, 2], &[]));
        assert!(!has_quorum(&[1], &[]) && !has_quorum(&[], &[]));
        assert!(has_quorum(&[2, 3, 4], &[1, 2, 3]));
        assert!(!has_quorum(&[1, 2, 3], &[1, 2]), "the outgoing voters need a quorum too");
        assert!(!has_quorum(&[1, 2], &[1, 2, 3]));
    }

    fn sample() -> PeerList {
        let addresses = ["i2:3301", "i3:3301"].map(str::to_owned).to_vec();
        PeerList { cluster: Uuid::from_u128(1), addresses }
    }

    #[test]
    fn golden_bytes() {
        let hex: String = sample().encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "42534c544d4200000100000000000000000000000000000001020769323a333330310769333a3333\
             3031cbd6e2ad"
        );
        assert_eq!(PeerList::decode(sample().encode()).unwrap(), sample());
    }
}
