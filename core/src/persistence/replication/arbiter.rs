//! An arbiter's work for its [witnesses](super::state::witness): starting them,
//! passing their messages and persisting their logs. Also the leader's rule for writes that only a
//! witness would confirm.

use basalt_base::GroupId;
use basalt_cluster::topology::InstanceState;
use basalt_consensus::group::Group;
use basalt_consensus::raft::{HardState, Message, RecoveredLog};

use super::state::ReplicationState;
use super::state::persist::origin;
use super::state::witness::Witness;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::transport::state::RpcState;

impl ReplicationState {
    /// Passes `message` to this instance's witness in `group`, which its first message starts.
    pub fn on_witness_message(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        group: GroupId,
        mut message: Message,
    ) {
        let sender =
            replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(&message.from()));
        if sender.is_some_and(|sender| sender.current.state == InstanceState::Expelled) {
            // A recovery has given up on the sender, which must not regain a quorum with this vote.
            return;
        }
        if self.witnesses.get(&group).is_some_and(|own| message.is_of_later_era(own.group.term())) {
            // The recovery may have discarded entries that this log has as committed.
            basalt_runtime::sometimes!("witness: log discarded after a recovery");
            self.remove_witness(group);
        }
        if !self.witnesses.contains_key(&group) {
            self.start_witness(env, replicas, group);
        }
        // The leader strips commands too. Repeating it guarantees that no rows reach this disk.
        message.strip_commands();
        if let Some(witness) = self.witnesses.get_mut(&group) {
            witness.group.step(env.now.mono, message);
        }
    }

    /// Starts a witness with an empty log, provided that the ring assigns `group` to this instance.
    fn start_witness(&mut self, env: &Env, replicas: &Replicas, group: GroupId) {
        let (id, Some(ring)) = (env.instance_id(), &replicas.ring) else { return };
        let set = ring.state.replicasets.get(&group).filter(|set| set.arbiter == Some(id));
        let founder = set.and_then(|set| set.founder);
        let Some(founder) = founder.filter(|_| !ring.state.is_replicaset_expelled(group)) else {
            return;
        };
        let meta = origin(founder);
        self.persistence.mark_snapshot(group, &meta, meta.index);
        let hard_state = HardState { term: meta.term, commit: meta.index, ..HardState::default() };
        let (log, times) = (RecoveredLog::new(meta, hard_state), env.config.times.group);
        let member = Group::new(group, id.as_witness(), times, 0, env.now.mono, false, log);
        self.witnesses.insert(group, Witness::new(member));
    }

    fn remove_witness(&mut self, group: GroupId) {
        self.witnesses.remove(&group);
        self.persistence.remove(group);
    }

    /// Runs one round of Raft for the witnesses. Returns whether another round may make progress.
    pub fn drive_witnesses(&mut self, rpc: &mut RpcState) -> bool {
        let (persistence, mut has_progressed) = (&mut self.persistence, false);
        let mut responses = Vec::new();
        for (id, witness) in &mut self.witnesses {
            let mut messages = witness.group.durable(persistence.durable_lsn());
            if let Some(mut ready) = witness.group.take_ready() {
                let ticket = persistence.persist(*id, &ready);
                witness.group.hold(ready.number, ticket, ready.persisted_messages);
                if let Some(snapshot) = ready.snapshot {
                    basalt_runtime::sometimes!("witness: snapshot installed");
                    witness.applied = (snapshot.index, snapshot.term);
                    persistence.release(*id, snapshot.index);
                }
                ready.committed.iter().for_each(|entry| witness.apply(entry));
                messages.append(&mut ready.messages);
                has_progressed = true;
            }
            witness.group.applied(witness.applied.0);
            responses.extend((!messages.is_empty()).then_some((*id, messages)));
        }
        responses.into_iter().for_each(|(group, messages)| rpc.send_raft(group, messages));
        has_progressed
    }

    /// Compacts the logs of the witnesses, and removes those of expelled replica sets.
    /// `pinning_wal` has the groups whose old entries prevent truncating the WAL.
    pub fn maintain_witnesses(&mut self, replicas: &Replicas, pinning_wal: &[GroupId]) {
        for (group, witness) in &mut self.witnesses {
            if let Some(meta) = witness.compact(pinning_wal) {
                self.persistence.mark_snapshot(*group, &meta, meta.index);
            }
        }
        if let Some(group) = self.witnesses.keys().find(|group| replicas.is_group_removed(**group))
        {
            self.remove_witness(*group);
        }
    }
}
