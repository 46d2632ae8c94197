//! Checks the presence that each node reports to its application.

use std::collections::BTreeSet;

use exosphere::{id::SessionId, proto::Presence};

use super::{
    Checked, violated,
    world::{World, short},
};

impl World {
    /// Checks rule L8: each node shows exactly the sessions that are in the topic and connected.
    pub(super) fn check_present(&self) -> Checked {
        for node in self.alive() {
            let (core, topic) = (self.core(node), &self.topics[0]);
            let (replica, topics) = (core.replica(), core.replica().topics());
            let members =
                topics.find(topic).into_iter().flat_map(|key| topics.get(key).members.iter());
            let is_connected = |id: &SessionId| {
                replica.session(*id).is_some_and(|it| it.presence == Presence::Attached)
            };
            let there = members.filter(|(id, member)| member.until.is_none() && is_connected(id));
            let there: BTreeSet<_> = there.map(|(&id, _)| id).collect();
            let audience = core.audience(self.nodes[node].audience).expect("it is in use");
            let shown: BTreeSet<_> = audience.people().flat_map(|it| it.sessions).collect();
            if let Some(&wrong) = there.symmetric_difference(&shown).next() {
                let shows = if shown.contains(&wrong) { "shows" } else { "does not show" };
                let text = format!("n{node} {shows} {} in {topic}", short(wrong));
                return violated("L8 present", text);
            }
        }
        Ok(())
    }
}
