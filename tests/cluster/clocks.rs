//! A node whose clock is wrong.

use std::{
    thread,
    time::{Duration, SystemTime},
};

use exosphere::{Node, NodeId, network::set_calendar};
use tokio::sync::{mpsc, oneshot};

use crate::support::{Place, TIMEOUT, until, within};

/// Runs a node with a job in a thread of its own, whose clock is `ahead`, until the returned sender is dropped.
#[expect(clippy::disallowed_methods, reason = "each thread has its own calendar")]
async fn start(
    place: &Place,
    ahead: Duration,
    holders: mpsc::UnboundedSender<NodeId>,
) -> (Node, oneshot::Sender<()>) {
    let builder = place.node();
    let ((started, node), (stop, stopped)) = (oneshot::channel(), oneshot::channel::<()>());
    let run = async move {
        set_calendar(SystemTime::now() + ahead);
        let node = builder.start().await.unwrap();
        started.send(node.clone()).unwrap();
        let job = async |_| {
            holders.send(node.id()).unwrap();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = node.run_exclusive("expiry", job) => {}
            _ = stopped => node.shutdown().await,
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    thread::spawn(move || runtime.block_on(run));
    (node.await.unwrap(), stop)
}

#[tokio::test]
async fn all_nodes_name_the_one_with_a_wrong_clock_and_it_gives_up_its_job() {
    let place = Place::new("clocks");
    let (holder, mut holders) = mpsc::unbounded_channel();
    let (wrong, _stop) = start(&place, Duration::from_secs(86_400), holder.clone()).await;
    assert_eq!(within(TIMEOUT, "the job runs", holders.recv()).await, Some(wrong.id()));

    let (first, _stop) = start(&place, Duration::ZERO, holder.clone()).await;
    let (second, _stop) = start(&place, Duration::ZERO, holder).await;
    let named = format!("the clock of node {} is 86400 s ahead", wrong.id().short());
    for node in [&wrong, &first, &second] {
        let warns = || {
            let warnings = node.report().warnings;
            warnings.iter().any(|it| it.kind == "clock" && it.message.starts_with(&named))
        };
        until("the node warns", warns).await;
    }
    assert_ne!(within(TIMEOUT, "the job moves", holders.recv()).await, Some(wrong.id()));
}
