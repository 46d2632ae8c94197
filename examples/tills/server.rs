//! The tables of the restaurant, their transactions, and the job that collects the bills.

use std::time::UNIX_EPOCH;

use exosphere::{
    live::*,
    tables::{Table, Tx},
};
use serde::{Deserialize, Serialize};

/// Each dish, with its price in cents.
const MENU: [(&str, u64); 3] = [("soup", 650), ("risotto", 1400), ("cake", 500)];

/// The portions that are left of each dish.
const STOCK: Table<u32> = Table::new("/stock");
const NUMBERS: Table<u32> = Table::new("/numbers");
/// The open tab of each seat.
const TABS: Table<Tab> = Table::new("/tabs");
/// The closed tabs whose cards are not charged yet, by the id of the bill.
const UNPAID: Table<Tab> = Table::new("/unpaid");
const PAID: Table<Tab> = Table::new("/paid");

const ORDERED: Event<Ticket> = Event::new("ordered");

#[derive(Default, Deserialize, Serialize)]
struct Tab {
    dishes: Vec<String>,
    cents: u64,
}

#[derive(Deserialize)]
struct Order {
    seat: u8,
    dish: String,
}

#[derive(Serialize)]
struct Ticket {
    number: u32,
    seat: u8,
    dish: String,
}

#[derive(Serialize)]
struct Report {
    bills: usize,
    cents: u64,
    unpaid: usize,
}

/// Admits anyone. The example `notifications` shows a sign-in.
pub(crate) fn app() -> App {
    let stock = Channel::new(anyone).table().transact("deliver", deliver);
    let tabs = Channel::new(anyone).table().transact("order", order).transact("pay", pay);
    App::new()
        .channel("/stock", stock)
        .channel("/tabs", tabs)
        .channel("/kitchen", Channel::new(anyone))
        .channel("/office", Channel::new(anyone).query("report", report))
}

fn deliver(tx: Tx) -> Result {
    for (dish, _) in MENU {
        let left = tx.get(STOCK, dish)?.unwrap_or(0);
        tx.set(STOCK, dish, &(left + 3))?;
    }
    Ok(())
}

/// Takes a portion and a number, adds the dish to the tab, and tells the kitchen. All of that happens, or none.
fn order(tx: Tx, Data(Order { seat, dish }): Data<Order>) -> Result<u32> {
    let Some((_, cents)) = MENU.into_iter().find(|(name, _)| *name == dish) else {
        return refuse("unknown_dish", "That is not on the menu.");
    };
    let Some(left @ 1..) = tx.get(STOCK, &dish)? else { return refuse("out", "Sold out.") };
    let number = tx.get(NUMBERS, "order")?.unwrap_or(0) + 1;
    let mut tab = tx.get(TABS, seat)?.unwrap_or_default();
    tab.dishes.push(dish.clone());
    tab.cents += cents;

    tx.set(STOCK, &dish, &(left - 1))?;
    tx.set(NUMBERS, "order", &number)?;
    tx.set(TABS, seat, &tab)?;
    tx.emit_in("/kitchen", ORDERED, Ticket { number, seat, dish })?;
    Ok(number)
}

/// Closes a tab. A transaction may run several times, so it leaves the card to `collect`.
fn pay(tx: Tx, Data(seat): Data<u8>) -> Result<u64> {
    let Some(tab) = tx.remove(TABS, seat)? else { return refuse("no_tab", "That tab is closed.") };
    tx.set(UNPAID, tx.id(), &tab)?;
    Ok(tab.cents)
}

/// Reads two tables at one instant, so each bill counts once.
async fn report(tx: Tx) -> Result<Report> {
    let paid = tx.entries(paid_today(&tx)?)?;
    let cents = paid.values().map(|bill| bill.cents).sum();
    Ok(Report { bills: paid.len(), cents, unpaid: tx.entries(UNPAID)?.len() })
}

/// Charges each unpaid bill. If this job's node dies, another node finds the rest in the table.
pub(crate) async fn collect(node: &Node) -> Result {
    let cluster = node.cluster();
    let mut bills = cluster.changes(UNPAID);
    while let Some(change) = bills.next().await {
        let change = change?;
        let Some(bill) = change.value else { continue };
        // Call your payment provider here. Pass it the key, because a bill can come again after a crash.
        eprintln!("charging {} cents for the bill {}", bill.cents, change.key);
        cluster.transact(|tx| mark_paid(&tx, &change.key)).await?;
    }
    Ok(())
}

fn mark_paid(tx: &Tx, id: &str) -> Result {
    if let Some(bill) = tx.remove(UNPAID, id)? {
        tx.set(paid_today(tx)?, id, &bill)?;
    }
    Ok(())
}

/// Returns the table of today's paid bills. A day begins at midnight UTC, by the cluster's time.
fn paid_today(tx: &Tx) -> Result<Table<Tab>> {
    let day = tx.now().duration_since(UNIX_EPOCH)?.as_secs() / (24 * 60 * 60);
    Ok(PAID.at(format!("/paid/{day}")))
}
