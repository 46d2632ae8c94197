//! [`ShownBy`]: attributes that the presence of one channel shows, and no other.
//!
//! They are ordinary attributes of a session, whose values are JSON objects, and whose names end with the topic.

use std::sync::Arc;

use crate::id::TopicName;

/// Who has set the attributes that a channel shows of a session. The handler's values hide the guard's.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ShownBy {
    Guard,
    Handler,
}

impl ShownBy {
    /// Both sources. The values of the later one win.
    pub(crate) const ALL: [Self; 2] = [Self::Guard, Self::Handler];

    /// Returns the name of the attribute in a [`Person`](crate::proto::Person).
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Guard => "exosphere.guard",
            Self::Handler => "exosphere.handler",
        }
    }

    /// Returns the name of the session's attribute for a topic.
    #[cfg(feature = "node")]
    pub(crate) fn attribute(self, topic: &TopicName) -> String {
        format!("{} {topic}", self.name())
    }

    /// Returns the name that a session's attribute has in the presence of `topic`. Returns `None` if the attribute belongs
    /// to another topic.
    pub(super) fn name_in(topic: Option<&TopicName>, name: &Arc<str>) -> Option<Arc<str>> {
        let scoped = name.split_once(' ');
        match scoped.filter(|(by, _)| Self::ALL.iter().any(|known| known.name() == *by)) {
            Some((by, own)) => (topic?.as_str() == own).then(|| by.into()),
            None => Some(Arc::clone(name)),
        }
    }
}
