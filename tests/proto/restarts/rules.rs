//! The rules that must hold once a cluster has come to rest.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::{
    id::SessionId,
    proto::{CloseReason, HistoryReader, Holder, Older},
};

use crate::{
    applications::{ALL, Received, World, are_far_apart, number, topic},
    excuses::{Excuse, ExcuseCounts},
};

/// The rules that are broken, and how.
type BrokenRules = BTreeMap<&'static str, String>;

/// What a node answers about what it keeps.
#[derive(Debug, PartialEq)]
struct Answers {
    /// The history, the oldest message first, and whether there was more.
    history: Vec<u64>,
    older: Older,
    last_value: Vec<u64>,
    scheduled: usize,
    exclusive: usize,
}

impl World {
    /// Lets the cluster come to rest, lets a further node join, and returns the rules that are broken, and the excuses.
    pub(crate) fn check(&mut self) -> (BrokenRules, ExcuseCounts) {
        let mut broken = BrokenRules::new();
        let mut misdated = BTreeSet::new();
        self.rest(Duration::from_secs(35));
        self.come_back_with_token(0);
        self.check_readers(&mut broken, &mut misdated);
        self.start(3);
        self.rest(Duration::from_secs(7));
        let answers: Vec<_> = (0..4).map(|at| self.answers(at)).collect();
        for (at, own) in answers.iter().enumerate() {
            self.check_history(own, &mut broken, &mut misdated);
            // Messages without times have the order in which they arrived.
            if *own != answers[0] && !self.plan.has_untimed_messages {
                let rule = if at == 3 { "newcomer" } else { "order" };
                broken.insert(rule, format!("node {at} has {own:?}, and node 0 {:?}", answers[0]));
            }
        }
        let mut excused = ExcuseCounts::default();
        for _ in misdated {
            excused.cover(Excuse::WrongClock);
        }
        (broken, excused)
    }

    /// Adds the messages to `misdated` for which only a wrong clock keeps a rule from being broken.
    fn check_readers(&self, broken: &mut BrokenRules, misdated: &mut BTreeSet<u64>) {
        let mut check = |rule, name, got: &Received, from: u64, may_have_gap: bool| {
            // For nodes that are forgotten, a position has only a time.
            let is_excused = |number: &&u64| rule == "token" && self.misdated.contains(number);
            let had: BTreeSet<_> = got.numbers.iter().collect();
            let due = self.published[name].range(from..).map(|(number, _)| number);
            let (excused, missing): (Vec<u64>, Vec<u64>) =
                due.filter(|number| !had.contains(number)).partition(is_excused);
            misdated.extend(excused.into_iter().filter(|_| !got.has_gap));
            if if got.has_gap { !may_have_gap } else { !missing.is_empty() } {
                broken.insert(rule, format!("{missing:?} are missing; gap: {}", got.has_gap));
            }
        };
        for application in &self.applications {
            check(
                "subscription",
                "/news",
                &application.got,
                application.due_from.unwrap_or(0),
                true,
            );
        }
        // A reader on the other side of a partition may have handled what this one gets a gap for.
        let is_split = self.plan.has_cuts || self.plan.has_pauses;
        let worked = Received {
            numbers: self.worked.numbers.clone(),
            has_gap: self.worked.has_gap && !is_split,
        };
        check("exclusive", "/orders", &worked, 0, false);
        check(
            "token",
            "/chat",
            &self.by_token,
            0,
            self.published["/chat"].len() > self.plan.history / 2,
        );
        check("session", "/chat", &self.by_session, 0, false);
        let is_calm =
            !self.plan.has_cuts && !self.plan.has_pauses && !self.plan.has_untimed_messages;
        // A reader that dies may not have reported its last messages. Two nodes may deliver different twins.
        let mut seen = BTreeSet::new();
        let repeats = Vec::from_iter(self.by_token.numbers.iter().filter(|it| !seen.insert(**it)));
        let most = seen.len() / 2 + 4;
        if is_calm && repeats.len() > most {
            // The message of a forgotten node comes again as long as its time is ahead of the position's.
            let (excused, others): (Vec<u64>, Vec<u64>) =
                repeats.into_iter().partition(|number| self.misdated.contains(number));
            misdated.extend(excused);
            if others.len() > most {
                broken.insert("token", format!("messages are repeated: {others:?}"));
            }
        }
        if let Some(number) =
            self.cancelled.iter().find(|number| self.published["/later"].contains_key(number))
        {
            broken.insert("cancelled", format!("{number} was published"));
        }
    }

    fn check_history(
        &self,
        answers: &Answers,
        broken: &mut BrokenRules,
        misdated: &mut BTreeSet<u64>,
    ) {
        let Answers { history, last_value, .. } = answers;
        let published = &self.published["/chat"];
        let places: BTreeMap<_, _> = history.iter().zip(0..).collect();
        // The duplicates of messages with keys take places, too.
        let least = published.len().min(self.plan.history / 2 - 1);
        let mut try_excuse = |number: &u64| {
            misdated.extend(self.misdated_twins.get(number));
            self.misdated_twins.contains(number)
        };
        let is_again = |(at, number): (usize, &u64)| places[number] != at && !try_excuse(number);
        let is_repeated = history.iter().enumerate().any(is_again);
        if is_repeated || history.len() < least {
            broken.insert(
                "kept",
                format!("of {} messages, these are left: {history:?}", published.len()),
            );
        }
        if self.plan.has_untimed_messages {
            return;
        }
        // Once a limit has removed the first of two twins, the history has the second.
        let mut is_moved = |question: &u64| {
            answers.older == Older::Dropped && self.twins.contains(question) || try_excuse(question)
        };
        for (answer, place) in &places {
            if let Some(question) = published[answer]
                .filter(|question| places.get(question) > Some(place) && !is_moved(question))
            {
                broken.insert("order", format!("{answer} comes before {question}"));
            }
        }
        let prices = &self.published["/price"];
        let is_replaced = |value: &u64| prices.values().any(|before| *before == Some(*value));
        if last_value.len() != prices.len().min(1) || last_value.iter().any(is_replaced) {
            broken.insert("order", format!("the last value is {last_value:?} of {prices:?}"));
        }
    }

    fn answers(&mut self, at: usize) -> Answers {
        let now = self.nodes.now();
        let core = self.nodes.core(at);
        let (mut history, mut dates, mut before) = (Vec::new(), BTreeMap::new(), None);
        let older = loop {
            let page =
                core.history(&topic("/chat"), HistoryReader::Application, before.as_ref(), 7);
            history.extend(page.entries.iter().rev().map(|entry| number(entry)));
            // A message without a time is dated again on arrival, by a clock that may be wrong.
            if self.plan.has_untimed_messages && self.plan.has_wrong_clocks {
                for entry in &page.entries {
                    let twin = dates.insert(number(entry), entry.keyed_at()).flatten();
                    if are_far_apart(twin, entry.keyed_at()) {
                        self.misdated_twins.insert(number(entry));
                    }
                }
            }
            // A client passes the position on as text.
            before = page.start.token().parse().ok();
            if page.older != Older::Kept || before.is_none() || history.len() > 10_000 {
                break page.older;
            }
        };
        history.reverse();
        let session = SessionId::from_bits(2 + at as u128);
        let key = core.attach(None, session, "/price", &Holder::default(), now).key;
        core.join(session, &topic("/price"), now).expect("there is room");
        let last_value = core.read(key, ALL).entries.iter().map(|entry| number(entry)).collect();
        core.close(session, CloseReason::Client, now);
        let exclusive = core.view().exclusive_readers_after("").count();
        Answers { history, older, last_value, scheduled: core.scheduled(), exclusive }
    }
}
