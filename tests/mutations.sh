#!/usr/bin/env bash
# Proves that the simulation can fail: takes out, one by one, lines that keep an invariant, and
# expects the simulation to notice each. Works on a copy; the tree is left alone.
# Where a fault is too rare for that, the mutation names the unit test that must notice it.
# Each rule of the seeded runs of whole nodes and of the script has a mutation too, which that very rule must notice.
#
# An optimized build takes minutes, so all mutations share one: each changed function gets its mutated
# body as a first branch, which the variable MUTATION chooses. So only bodies of functions can be mutated.
# A function that returns `impl Trait` cannot have two bodies: its mutation must use the condition `MUTATED`.
#
#   tests/mutations.sh            tries all
#   tests/mutations.sh departed   tries those whose name matches this
#   tests/mutations.sh --fit      builds nothing, and checks that each pattern and unit test is in the source
#
#   SEEDS=n             how many seeds each mutation may survive; 250 if it is not set
#   CARGO_TARGET_DIR    where to build; the crate's own target directory if it is not set
#
# A mutation is noticed only by a seed, a schedule or a unit test that fails with it and passes without it.
# Prints a line for each: what was taken out, and what noticed. Ends with
# failure if one was not noticed, or no longer fits the source.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")
export SEEDS=${SEEDS:-250} FULL_TIER=1
unset MUTATION SEED FIRST SCHEDULE
is_fit_only=false
if [[ ${1:-} == --fit ]]; then
  is_fit_only=true
  shift
fi
only=${1:-}
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
if $is_fit_only; then
  cp -R "$root/src" "$copy"
else
  git -C "$root" ls-files -z --cached --others --exclude-standard | tar -C "$root" --null -cT - | tar -C "$copy" -x --touch
  cat >>"$copy/src/lib.rs" <<'RUST'
static MUTATION: std::sync::LazyLock<Option<usize>> =
    std::sync::LazyLock::new(|| std::env::var("MUTATION").ok()?.parse().ok());
RUST
  ln -s "$root/tests/clients/node_modules" "$copy/tests/clients/"
fi
names=()
checks=()
missed=0

# add_branches <number> <original> <mutated> <file>: adds the bodies that differ to the functions of the file.
# It finds functions by the layout of rustfmt.
add_branches() {
  perl -0777 - "$@" <<'PERL'
my $number = shift;
my $path = $ARGV[2];
my ($original, $mutated, $file) = <>;
my $function = qr/^( *)(?:pub(?:\([^)]*\))? )?(?:async )?fn [^{]*\{\n\K(.*?)(?=^\1\})/ms;
sub take_bodies { my @bodies; $_[0] =~ s/$function/push @bodies, $2; ""/ge; @bodies }
exit 1 if $original eq $mutated;
my @old = take_bodies($original);
my @new = take_bodies($mutated);
exit 1 if $original ne $mutated;
$file =~ s{$function}{
  my ($present, $body) = ($2, shift @new);
  my $is_chosen = "*crate::MUTATION == Some($number)";
  $body eq shift @old ? $present
    : $body =~ s/MUTATED/$is_chosen/ ? $body
    : "if $is_chosen { return {\n$body /* end */ }; }\n$present"
}ge;
open my $out, ">", $path or die "$path: $!";
print $out $file;
PERL
}

report() {
  printf '%-72s %s\n' "$1" "$2"
}

# add <name> <file> <perl expression> <check>: adds a mutation. The script is compiled for each run, so it needs no branch.
add() {
  local name=$1 file=$2 expression=$3 number=${#names[@]}
  [[ $name =~ $only ]] || return 0
  if ! fits "$number" "$file" "$expression"; then
    report "$name" "NO LONGER FITS $file: change the pattern in tests/mutations.sh, not the code"
    missed=$((missed + 1))
  elif [[ $4 == unit* ]] && ! grep -rqF "fn ${4#unit }(" "$root/src/proto"; then
    report "$name" "NO SUCH UNIT TEST: ${4#unit }: change its name in tests/mutations.sh"
    missed=$((missed + 1))
  else
    names+=("$name")
    checks+=("$4")
  fi
}

# fits <number> <file> <perl expression>: mutates the copy. Fails unless each substitution of the expression applies.
fits() {
  local original=$root/$2 mutated=$copy/mutated-$1
  [[ -f $original ]] &&
    perl -0pe "${3//; s\// or exit 1; s/} or exit 1" "$original" >"$mutated" &&
    ! cmp -s "$original" "$mutated" &&
    { [[ $2 == *.js ]] || add_branches "$1" "$original" "$mutated" "$copy/$2"; }
}

# mutate <name> <file below src/proto> <perl expression> [unit test]
mutate() {
  local check=${4:+unit $4}
  add "$1" "src/proto/$2" "$3" "${check:-simulation}"
}

# search <story> <rule> <name> <file below src/proto> <perl expression>
search() {
  add "search, $2: $3" "src/proto/$4" "$5" "search $1 ${2// /.}"
}

# whole <test of tests/whole> <rule> <name> <file below src> <perl expression>
whole() {
  add "${1%%::*}, $2: $3" "src/$4" "$5" "whole $1 ${2// /.}"
}

# script <rule> <name> <file of the script's parts> <perl expression>
script() {
  add "script, $1: $2" "src/server/script/parts/$3" "$4" "script src/server/script/parts/$3 ${1// /.}"
}

mutate 'a log drops what not all live nodes have' log/topic_log.rs \
  's/entry\.is_past \|\| stable\.covers/true || stable.covers/g' \
  only_settled_and_replicated_messages_are_trimmed_after_the_minimum_age
mutate 'a handover overtakes the end of an earlier run' core/takeover.rs \
  's/self\.follow_handled_pushes\(session, now\);//' \
  a_handover_does_not_overtake_the_end_of_an_earlier_owners_run
mutate 'a log drops what not all sessions have' log/topic_log.rs \
  's/if is_settled && \(/if (true || is_settled) && (/'
mutate 'a log drops at once, without the floor' log/topic_log.rs \
  's/let may_go = /let may_go = true || /' \
  only_settled_and_replicated_messages_are_trimmed_after_the_minimum_age
mutate 'what a full log loses is not noted' log/topic_log.rs \
  's/self\.gone\.lost\.advance\(id\.origin, id\.seq\.next\(\)\);/let _ = id;/'
mutate 'what is taken back before it is heard of is forgotten' replica/apply.rs \
  's/self\.withdraw\(topic, id, &from\);/let _ = from;/'
mutate 'a snapshot does not say what was taken back' replication/snapshot.rs \
  's/replica\.withdrawn\(\)\.map/replica.withdrawn().take(0).map/'
mutate 'what is taken back is given all the same' log/topic_log.rs \
  's/entry\.with\(to, message\)/entry.with(entry.to.clone(), message)/'
mutate 'what is given is acknowledged before it is confirmed' readers/attachment.rs \
  's/self\.marked\.is_none\(\) && !self\.unmarked && //'
mutate 'what is passed over is never acknowledged' readers/attachment.rs \
  's/self\.skipped \|= outcome/let _ = outcome/' \
  a_message_for_others_does_not_wait_for_the_session
mutate 'a reader passes what lies behind a leave for good' readers/attachment/reader.rs \
  's/self\.log\.leave_out\(&next\);/let _ = self.log.take(&next, &topic.name);/' \
  a_session_that_rejoins_before_it_departs_misses_nothing
mutate 'a reader gives what lies behind a leave' readers/attachment/reader.rs \
  's/!until\.covers\(entry\.place\(\)\)/false \&\& $&/'
mutate 'a report is applied before what it speaks of' core/reports.rs \
  's/self\.replica\.missing\(&report\.as_of\)/$&.filter(|_| false)/'
mutate 'a report speaks of sessions its sender did not know' progress.rs \
  's/\s+&& session\.claim\.is_known_at\(&self\.as_of\)\s+&& membership\.is_known_at\(&self\.as_of\)//'
mutate 'a report speaks of what its sender applied only' readers/large_topics.rs \
  's/let as_of = replica\.known\(\)/let as_of = replica.applied()/' \
  a_report_covers_a_session_that_joined_on_a_retired_node
mutate 'operations are applied out of order' replica.rs \
  's/if id\.seq != self\.applied\.get/if id.seq < self.applied.get/'
mutate 'what a snapshot no longer names stays' replica/restore.rs \
  's/for session in gone \{/for session in gone.into_iter().take(0) {/' \
  a_session_ends_if_a_later_snapshot_lacks_it
mutate 'a snapshot does not say what was lost' replication/snapshot.rs \
  's/\.filter\(\|lost\| \*lost != Position::new\(\)\)/.filter(|_| false)/'
mutate 'a snapshot does not say what was closed' replica/closes.rs \
  's/needed\.map\(part\)/needed.take(0).map(part)/'
mutate 'a snapshot lacks a close that waits' replica/closes.rs \
  's/\.chain\(deferred\)/.chain(deferred.take(0))/' \
  a_snapshot_contains_a_close_that_waits_for_a_push
mutate 'the parts of two snapshots mix' replication/peers/snapshots.rs \
  's/arriving\.as_ref\(\)\.is_none_or\(\|older\| older\.number < number\)/arriving.is_none()/; s/if snapshot\.number > number \{/if false {/'
mutate 'operations are applied while a snapshot is taken over' core/links.rs \
  's/restoration\.hold\(id, op, encoded\);\n\s+return;/let _ = restoration;/' \
  operations_of_other_nodes_wait_until_a_snapshot_is_restored
mutate 'reports are sent while a snapshot is taken over' core/links.rs \
  's/if self\.restoring\.is_none\(\) \{/if true {/' \
  progress_reports_wait_until_a_snapshot_is_restored
mutate 'a session and its pushes are taken over apart' replica/restore.rs \
  's/ \|\| restoring\.is_within_session\(\)//'
mutate 'a claim ends no older attachment elsewhere' core/takeover.rs \
  's/self\.end_attachment\(session, why\);/let _ = why;/'
mutate 'a closed session may be claimed' replica/apply.rs \
  's/if !self\.tombstones\.contains_key\(&id\) \{\n(\s+self\.upsert)/if true {\n$1/'
mutate 'a departed session may be told to be a member' replica/apply.rs \
  's/known\.depart\(topic, left\);/let _ = (known, topic, left);/' \
  a_join_that_arrives_after_its_departure_has_no_effect
mutate 'a session that left departs nowhere' core/sweep.rs \
  's/self\.end_departed_memberships\(key, now\);//' \
  a_session_that_has_left_does_not_keep_messages_from_being_settled
mutate 'a session rejoins behind what it has yet to get' core/memberships.rs \
  's/unread\.or\(from\)/unread.filter(|_| false).or(from)/' \
  a_session_that_rejoins_before_it_departs_misses_nothing
mutate 'nobody asks for what is missing' core/sweep.rs \
  's/self\.peers\.pull_missing/false && $&/' \
  a_node_asks_a_peer_for_what_a_broken_link_does_not_deliver
mutate 'strangers count as dead at once' membership/liveness.rs \
  's/ \+ STRANGER_FOR;/;/' \
  a_stranger_is_overdue_unless_membership_lists_it_soon
mutate 'strangers never count as dead' core/sweep.rs \
  's/self\.watch_strangers\(now\);//'
mutate 'the sessions of the dead are left alone' core/sweep.rs \
  's/orphans\.push\(session\.id\);/orphans.extend(Some(session.id).filter(|_| false));/'
mutate 'what was known of retired origins is forgotten' replica/origins.rs \
  's/(        self\.applied\.forget\(origin\);)/$1\n        self.known.forget(origin);/'
mutate 'a message is dropped without being counted' log/topic_log.rs \
  's/self\.lose\(Ending::Dropped\(DropCause::TopicBytes\), ledger\)/if let Some(entry) = self.take(0, ledger) { self.gone.lost.advance(entry.id.origin, entry.id.seq.next()); }/'
mutate 'what expired is counted as acknowledged' log/topic_log.rs \
  's/self\.lose_at\(0, Ending::Expired, ledger\)/self.lose_at(0, Ending::Acknowledged, ledger)/'
mutate 'how a message ended is counted, but not remembered' log/topic_log.rs \
  's/ledger\.end\(&entry, how\);/false;/'
mutate 'a receipt is not told that its message is gone' core.rs \
  's/self\.watches\.handle_ended\(&mut self\.replica\);//' \
  a_node_reports_the_fate_of_a_message
mutate 'a receipt looks at its first session only' pushing/watches.rs \
  's/\(Some\(session\), Some\(settling\)\) =>/(Some(session), Some(settling)) if before == FIRST_SESSION =>/'
mutate 'a push is acknowledged before it is stored elsewhere' safety.rs \
  's/peers\.stored_on\(copies\)/Seq::new(u64::MAX).max($&)/'
mutate 'a peer that has caught up is still taken for a newcomer' replication/newcomer.rs \
  's/if !have\.includes\(&self\.round_end\)/$& || true/'
mutate 'the dead count as having stored a push' replication/peers.rs \
  's/self\.liveness\s+\.live\(\)(\s+\.filter\(move \|&node\| self\.get\(node\)\.is_some_and\(\|peer\| peer\.have)/self.all.keys().copied().filter(|&node| MUTATED || self.liveness.is_live(node))$1/'
mutate 'a push is known by its number only: nobody can handle it' replica/restore.rs \
  's/for push in inbox\.open\(\)(?=\.filter\(\|push\| !before)/$&.take(0)/'
mutate 'a snapshot tells the numbers of pushes, not the pushes' replication/snapshot.rs \
  's/let open = known\.inbox\.open\(\)/let open = known.inbox.open().take(0)/'
mutate 'nobody waits for what an operation follows' replication/dependencies.rs \
  's/if id\.seq != replica\.applied/if true || id.seq != replica.applied/'
mutate 'a takeover says nothing of what it follows' replication/dependencies.rs \
  's/if \*followed >= next/if true || *followed >= next/'
mutate 'a fence waits for no operation' pushing/fence.rs \
  's/\.missing\(&self\.awaited\)/.missing(&Position::new())/'
mutate 'every node tells the handler' core/push_scheduler.rs \
  's/if self\.replica\.owner\(session\) != Some\(self\.id\) \|\|/if/; s/\n\s+&& known\.claim\.node == self\.id\n\s+&& !self\.is_taking_over\(session\)//'
mutate 'a handover names no running push' core/takeover.rs \
  's/released\.running = wait\.running;/released.running = Running::default();/'
mutate 'an answer names no running push' core/takeover.rs \
  's/answer\.running = self\.locally_running_pushes\(session\);/answer.running = Running::default();/' \
  a_third_node_passes_queries_around_a_broken_link
mutate 'an owner that answers a higher claim goes on' core/takeover.rs \
  's/known\.node == self\.id && known < claim/false && known < claim/' \
  a_node_that_has_answered_a_higher_claim_begins_no_push
mutate 'a promise is forgotten' core/takeover.rs \
  's/can_answer && !has_promised/can_answer && (true || has_promised)/' \
  a_node_that_has_answered_a_higher_claim_takes_no_handover
mutate 'the push of a lost runner is repeated at once' pushing/runner.rs \
  's/liveness\.is_lost\(runner\.0\.origin\)/$& && false/' \
  the_owner_asks_all_peers_before_it_repeats_the_push_of_a_lost_runner
mutate 'a weak claim ends a connection for good' sessions/connection_claim.rs \
  's/is_away \|\| !is_weak &&/is_away ||/' \
  a_request_that_waited_for_a_frozen_node_does_not_end_the_newer_connection
mutate 'a request that has waited counts as new' core/reading.rs \
  's/waited >= ConnectionClaim::OLD_AFTER/$& && false/' \
  a_request_that_waited_for_its_node_to_catch_up_does_not_end_the_newer_connection
mutate 'the handler is told again after each takeover' pushing/inbox.rs \
  's/push\.runner = Some\(runner\);//' \
  a_node_that_has_a_session_again_continues_with_the_first_open_push
mutate 'a push is accepted as often as it comes' pushing/inbox.rs \
  's/if self\.has\(key, now\) \{\n\s+return false;/if self.has(key, now) \&\& false {\n            return false;/; s/self\.run\(\*run_id\)\.is_some_and\(\|run\| run\.has\(\*number\)\)/{ let _ = number; self.run(*run_id).is_none() \&\& false }/'
mutate 'a message with a known key is published again' replica/apply.rs \
  's/Some\(key\) => self\.keys\.get\(topic, key, now\),/Some(key) => self.keys.get(topic, key, now).filter(|_| false),/'
mutate 'both messages with one key are delivered' replica.rs \
  's/Arc::new\(entry\.emptied\(is_history\)\)/{ let _ = is_history; Arc::clone(&entry) }/'
mutate 'a snapshot does not say which keys are known' replication/snapshot.rs \
  's/replica\.keys\.iter\(now\)/$&.take(0)/' \
  a_snapshot_contains_the_key_of_a_trimmed_message
mutate 'a key gets younger in a snapshot' log/published_keys.rs \
  's/self\.insert\(place, id, age, /self.insert(place, id, Duration::ZERO, /' \
  a_key_keeps_its_age_in_a_snapshot_without_its_message
mutate 'each node publishes with a key of its own what is due' duties/schedules.rs \
  's/self\.plan\.turn\)/std::ptr::from_ref(&self.plan).addr() as u64)/'
mutate 'a snapshot does not say what is to be published' replication/snapshot.rs \
  's/replica\.records\(\)\.iter\(\)/replica.records().iter().take(0)/'
mutate 'who joins a topic is not shown there' sessions/audience/changes.rs \
  's/self\.update_session_presence\(\*session, &\[\*topic\], replica, grace, now\);/let _ = (session, topic);/'
mutate 'a snapshot does not say what was dropped as settled' replication/snapshot.rs \
  's/let passed = replica\.topics\(\)\.passed\(\);/let passed = replica.topics().passed().take(0);/'
mutate 'a log drops what a subscription has not read' replica/readers.rs \
  's/subscriptions\.hold\(key, &topic\.name, (read_by_sessions)\)/{ let _ = key; $1 }/'
mutate 'what a handler did is forgotten when its node dies' replica.rs \
  's/known\.inbox\.note_entry\(cause, entry\);/let _ = (\&known.inbox, cause);/'
mutate 'what was done before need not come before' core.rs \
  's/self\.follow_journal\(id\.origin, id\.seq\.next\(\), now\);//' \
  the_next_operations_follow_a_message_that_is_not_published_again
mutate 'a fence waits for no answer' pushing/fence.rs \
  's/peers\.liveness\.live\(\)\.map/peers.liveness.live().take(0).map/' \
  a_push_runs_once_if_its_client_returns_elsewhere_during_the_adoption
mutate 'a node that catches up is not in doubt' condition/sync_state.rs \
  's/InDoubt, self\.lacks_any_backlog\(liveness, replica\)/InDoubt, false/' \
  a_node_that_returns_begins_no_push_that_its_peers_have_handled
mutate 'a session expires on a node that catches up' core/sweep.rs \
  's/self\.raise_fence_if_in_doubt\(session, now\);//' \
  a_node_that_catches_up_asks_its_peers_before_a_session_expires
mutate 'a push of another node raises no fence' core/push_scheduler.rs \
  's/if push\.id\.origin != self\.id/$& && false/' \
  a_push_just_after_a_partition_runs_once
mutate 'a skipped number raises no fence' core/pushes.rs \
  's/inbox\.would_skip_numbers\(key\)/$& && false/' \
  a_push_that_skips_a_number_waits_for_what_a_live_peer_has
mutate 'a push that is done is opened again' pushing/inbox.rs \
  's/None if is_done => \{\}/None if is_done \&\& false => {}/'
mutate 'a push that is handled before it is accepted opens' pushing/inbox.rs \
  's/(by\.seq\.next\(\)\);\n)\s+self\.remember\(key, now\);/$1        let _ = now;/' \
  a_push_is_not_opened_if_it_was_reported_as_handled_before_it_arrived
mutate 'what follows the forgotten waits for ever' core/sweep.rs \
  's/self\.give_up_waiting\(now\);//' \
  an_operation_with_an_unknown_dependency_is_applied_after_a_timeout
mutate 'what a push led to does not follow the push' core/push_scheduler.rs \
  's/if !self\.replica\.is_retired\(accepted_by\.origin\) \{/if false {/' \
  the_acceptance_of_a_push_comes_before_its_effects_on_all_nodes
mutate 'what a live node has is given up' replication/dependencies.rs \
  's/is_given_up\) && !is_coming/is_given_up) \&\& (true || is_coming)/' \
  a_dead_nodes_operation_is_awaited_while_a_linked_peer_has_it
mutate 'what is said behind what was given up is believed' replication/doubts.rs \
  's/if doubt\.handled\.len\(\) < MAX_DOUBTED =>/if doubt.handled.len() > MAX_DOUBTED =>/' \
  a_push_stays_unhandled_if_the_message_of_its_handler_was_lost
mutate 'a node of which something is put off is forgotten' core/retirement.rs \
  's/!self\.dependencies\.has_deferred\(node\)/(true || $&)/' \
  a_dead_node_with_postponed_operations_is_not_forgotten
mutate 'a session waits for ever for what another node handled' core/sweep.rs \
  's/self\.close_idle\(now\);/let _ = Self::close_idle;/' \
  a_session_ends_once_another_node_has_handled_its_pushes
mutate 'a session is closed whatever it has pushed' core/pushes.rs \
  's/if self\.is_idle\(session\) \{/if true {/' \
  a_session_ends_once_all_its_pushes_are_handled
mutate 'the last messages of a session wait for its last owner' core/final_messages.rs \
  's/fence\.blocks_delivery = false;//' \
  a_client_that_moves_while_its_session_ends_gets_its_last_messages
mutate 'a node whose claim came late was no owner' core/recording.rs \
  's/known > claim && known\.node != node/$& \&\& false/' \
  a_dead_node_whose_claim_came_late_may_have_sent_a_gap
mutate 'an answer counts only while its push is open' core.rs \
  's/self\.pushes\.note_answer\(session, key, message\);/if self.replica.open_push(session, \&key).is_some() { $& }/' \
  a_clients_answer_is_reported_although_its_operations_had_to_wait
mutate 'the index of a large topic misses a session that moves' core.rs \
  's/self\.update_position_index\(session, topic\);/let _ = topic;/' \
  a_session_that_moves_leaves_the_index_of_a_large_topic
mutate 'a loan ends without what was read in it' readers/attachment.rs \
  's/read\.for_each\(.*\);/drop(read);/'
mutate 'a reader is woken only once in a loan' readers/live_topic.rs \
  's/(reader\.next = end;\n)\s+self\.waiting\.push\(waiter\.clone\(\)\);/$1 let _ = waiter;/'
mutate 'a loan ignores whom a message is for' readers/live_topic.rs \
  's/entry\.to\(\)\.include\(reader\.session\)/true/'

search polls soon 'the right to run pushes depends on one frame' pushing/fence.rs \
  's/self\.unanswered\.iter\(\)\.map\(\|&\(node, _\)\| node\)\.collect\(\)/Vec::new()/'

whole channels::rights rights 'a returning client is not checked again' calls/reauthorization.rs \
  's/if topic\.starts_with\(USERS\) \{\n(\s+Ok)/if true {\n$1/'
whole channels::rights rights 'a consent never ends' calls/permission_cache.rs \
  's/self\.is_fresh\(now\)\n\s+&& self\.permit\.validity\(session\.hub\(\)\)\.is_valid\(\)/(true || $&)/'
whole channels::rights rights 'a right to read never ends' proto/readers/grants.rs \
  's/self\.first_check\.is_some_and/false && $&/'
whole channels::rights once 'a channel resumes at the end' calls/subscriptions.rs \
  's/from = Some\(position\);//'
whole channels::rights outcome 'a failed push is not reported' calls/outcome.rs \
  's/send_push_failure\(core, .*;//'
whole channels::rights share 'a greedy user does not give way first' proto/log/topics/fair_share.rs \
  's/self\.drop_largest\(people, .*;//'
whole channels::rights state 'a change is applied across a hole' client/state/follower.rs \
  's/\*next\.key\(\) <= self\.version\.saturating_add\(1\)/true/'
whole deploys::ready ready 'a node is ready before it has caught up' proto/condition/startup.rs \
  's/if round\.try_finish\(facts, now\) \{/if round.try_finish(facts, now) | true {/'
whole deploys::ready age 'a message gets younger in a journal' proto/wire/encoded.rs \
  's/fn older_by.*\{\n/$&let age = Duration::ZERO;\n/'
whole deploys::ready gap 'the client takes no message for a duplicate' client/inbox.rs \
  's/self\.seen\.record\([^()]*received\.id, cause\)/(true | $&)/'
whole deploys::ready gap 'the client does not report a gap' client/inbox.rs \
  's/self\.handle_event\(Event::Gap \{ topic, from, to \}\);/let _ = (from, to);/'
whole deploys::stops::each 'one run' 'a drain does not wait for handlers' node/drain.rs \
  's/self\.finish_pushes\(end\)/async {}/'
whole pushes:: 'one run' 'a new owner does not wait for the runner' proto/pushing/waits.rs \
  's/ \|\| !wait\.running\.is_empty\(\)//'
whole pushes:: 'one run' 'a sign-out drops open pushes' proto/core/session_end.rs \
  's/if !is_elsewhere && self\.is_idle\(session\) \{/if true {/'
whole pushes:: 'users first' 'requests wait for handlers' calls/connection.rs \
  's/Order::In\(\*queue\)/Order::SESSION/'
whole apart:: apart 'channels share a queue' proto/pushing/queues.rs \
  's/Self::Channel\(hash\(topic\)\)/Self::Channel(0)/'
whole apart:: apart 'any run on another node holds up a channel' proto/core/push_scheduler.rs \
  's/let must_wait = is_taken/let must_wait = !wait.running.is_empty()/'
whole apart:: deadline 'a withdrawn call runs' calls/subscriptions.rs \
  's/self\.withdraw_calls\(&request\.withdraw\);//'
whole pushes:: 'users first' 'a refusal does not wait for earlier pushes' calls/subscriptions.rs \
  's/earlier\.filter\(\|push\| !push\.is_request\(\)\)/$&.take(0)/'
whole pushes:: told 'a failure looks like a refusal' proto/sessions/close/call_error.rs \
  's/matches!\(self\.code, CloseCode::Internal \| CloseCode::TryAgainLater\)/false/'
whole keys:: 'one lifetime' 'the key of an old message starts its life again' proto/log/published_keys.rs \
  's/entry\.id, age, entry\.keyed_at\(\)/entry.id, age - entry.age, None/'
whole keys:: 'one lifetime' 'a client keeps a key for ever' client/duplicates.rs \
  's/match first\.1\.zip\(cause\.keyed_at\)/$&.filter(|_| false)/'
whole silence::nodes_that 'no silence' 'a node does not wait for its least size' hub/joining.rs \
  's/nodes\.saturating_sub\(1\)/0/'
whole keys:: gap 'a second restart is not noticed' proto/replica/resuming.rs \
  's/let is_missed = is_adrift/let is_missed = false/'

script once 'a message that comes again is new' inbox.js \
  's/if \(!this\.#progress\.tryAdvance\(frame\)\) return false;//'
script once 'a key is kept for ever' inbox.js \
  's/595_000/Infinity/'
script outcome 'a push is not sent on the next connection' outbox.js \
  's/push\.connectionId === connectionId\) continue/push.connectionId !== null) continue/'
script order 'a push overtakes one that waits for its channel' outbox/window.js \
  's/isRaw = raw\.has\(push\)/isRaw = false/'
script apart 'a backlog goes to the node' outbox/window.js \
  's/load === undefined \|\|/true ||/'
script deadline 'a call is not withdrawn' outbox/questions.js \
  's/!isWithdrawable \|\| this/true || this/'
script state 'a change is applied across a hole' state/copy.js \
  's/this\.#ahead\.set\(version, /this.#ahead.set(this.version + 1, /'
script state 'an older page joins at another version' state/copy.js \
  's/this\.#page\?\.version === this\.version/this.#page/'
script owner 'the next user sends the pushes of the one before' postman.js \
  's/this\.#rejectOtherUsers\(isCurrentUser\);//'
script soon 'other nodes are not learned' dialing/nodes.js \
  's/this\.learned = others\.slice\(0, LEARNED_LIMIT\);//'
script reason 'the cause of a loss is dropped' errors.js \
  's/if \(rank <= \(this\.#best\?\.rank \?\? -1\)\) return;/return;/'
script recovery 'Retry-After is ignored' dialing/nodes.js \
  's/if \(!\(waitMs > 0\)\) return;/return;/'
script soon 'an attempt waits for its timeout' dialing/probe-race.js \
  's/this\.#onWin\(url, blamesTransport\);//'
script written 'a push is accepted again in a later session' outbox.js \
  's/was: earlierSessions\(push\),\s+//'
script written 'nobody adopts the pushes of a closed page' storage.js \
  's/taken\.length === 0 \|\|/true ||/'

if $is_fit_only; then
  echo "${#names[@]} mutations fit the source, and $missed do not"
  exit "$((missed > 0))"
fi

# Each run_* function runs one kind of test, with the mutation whose number is in MUTATION, if that is set.

run_unit() {
  cargo test --quiet --target-dir "$target/mutations" --lib "$@" -- --include-ignored
}

run_simulation() {
  cargo test --quiet --target-dir "$target/proto" --manifest-path tests/proto/Cargo.toml --test simulation every_promise "$@"
}

run_search() {
  cargo test --quiet --target-dir "$target/proto" --manifest-path tests/proto/Cargo.toml --test search "$@"
}

run_whole() {
  cargo test --quiet --target-dir "$target/mutations" --test whole "$@" -- --include-ignored
}

# run_script <file>
run_script() {
  local status=0
  [[ -z ${MUTATION:-} ]] || cp "mutated-$MUTATION" "$1"
  node tests/clients/seeded/run.mjs --seed "$SEED" || status=$?
  cp "$root/$1" "$1"
  return "$status"
}

# fails_mutated <command>: succeeds if the command fails with the mutation $number. Its output is in mutated.log.
fails_mutated() {
  ! MUTATION=$number "$@" >mutated.log 2>&1 && ! grep -aq '^error: could not compile' mutated.log
}

# passes_unmutated <what> <command>: succeeds if the command passes without a mutation. Its output is in unmutated.log.
passes_unmutated() {
  "${@:2}" >unmutated.log 2>&1 && return
  echo "${names[number]}: $1 fails without the mutation, and does not count" >&2
  return 1
}

# Each noticed_by_* function prints what has noticed the mutation $number, or fails if nothing has.

# noticed_by_unit <test>
noticed_by_unit() {
  passes_unmutated "$1" run_unit "$1" &&
    grep -aq '^test result: ok\. [1-9]' unmutated.log &&
    fails_mutated run_unit "$1" &&
    echo "$1"
}

noticed_by_simulation() {
  local first=0 seed rule
  while ((first < SEEDS)) && FIRST=$first SEEDS=$((SEEDS - first)) fails_mutated run_simulation; do
    read -r seed rule < <(perl -ne 'print "$1 $2\n" if /seeds failed, first seed (\d+): ([^:]*):/' mutated.log)
    if [[ -z $seed ]]; then
      # No single seed is to blame, as when a ceiling of excuses is exceeded.
      FIRST=$first SEEDS=$((SEEDS - first)) passes_unmutated 'the simulation' run_simulation || return 1
      echo "seeds $first to $((SEEDS - 1)) together"
      return
    fi
    if SEED=$seed passes_unmutated "seed $seed" run_simulation; then
      echo "$rule, seed $seed"
      return
    fi
    first=$((seed + 1))
  done
  return 1
}

# noticed_by_search <story> <rule>
noticed_by_search() {
  local schedule
  STORY=$1 fails_mutated run_search || return 1
  while read -r schedule; do
    if STORY=$1 SCHEDULE=$schedule passes_unmutated "schedule $schedule" run_search; then
      echo "${2//./ }, schedule $schedule"
      return
    fi
  done < <(RULE=$2 perl -ne '$is_rule = /"$ENV{RULE}"/ if /break the rule/; print "$1\n" if $is_rule && /SCHEDULE=(\S*)/' mutated.log)
  return 1
}

# noticed_by_whole <test> <rule>
noticed_by_whole() {
  noticed_by_seed "$2" run_whole "$1"
}

# noticed_by_script <file> <rule>
noticed_by_script() {
  noticed_by_seed "$2" run_script "$1"
}

# noticed_by_seed <rule> <command>: tries one seed after the other.
noticed_by_seed() {
  local seed
  for ((seed = 0; seed < SEEDS; seed++)); do
    if SEED=$seed fails_mutated "${@:2}" &&
      grep -aqE "^(broken|seed $seed): $1:" mutated.log &&
      SEED=$seed passes_unmutated "seed $seed" "${@:2}"; then
      echo "${1//./ }, seed $seed"
      return
    fi
  done
  return 1
}

cd "$copy"
sed -i '1i #![allow(warnings)]' src/lib.rs
# A copy that does not build ends the run here.
for kind in unit simulation search whole; do
  [[ " ${checks[*]} " != *" $kind "* ]] || "run_$kind" --no-run
done
for number in "${!names[@]}"; do
  read -r -a check <<<"${checks[number]}"
  if by=$("noticed_by_${check[0]}" "${check[@]:1}"); then
    report "${names[number]}" "$by"
  else
    report "${names[number]}" "NOT NOTICED by ${checks[number]}"
    missed=$((missed + 1))
  fi
done
exit "$((missed > 0))"
