//! The application: a shop whose calls read single keys, missing keys and whole tables.

use std::collections::BTreeMap;

use exosphere::{
    live::*,
    tables::{Table, Tx},
};

const STOCK: Table<u32> = Table::new("/stock");
const BALLAST: Table<String> = Table::new("/ballast");

/// Pages follow this one. Each sale sets both of its keys to its number.
const NUMBERS: Table<u32> = Table::new("/shop");

pub(crate) const SOLD: Event<u32> = Event::new("sold");

/// The stock, and the number of the last sale.
pub(crate) type Contents = (BTreeMap<String, u32>, u32);

pub(crate) fn app() -> App {
    let shop = Channel::new(anyone)
        .table()
        .transact("sell", sell)
        .transact("restock", restock)
        .transact("discard", |tx: Tx, Data(dish): Data<String>| Ok(tx.remove(STOCK, dish)?))
        .transact("weigh", |tx: Tx, Data(bytes)| Ok(tx.set(BALLAST, "it", &"x".repeat(bytes))?))
        .query("look", look);
    App::new().channel("/shop", shop)
}

fn sell(tx: Tx, Data(dish): Data<String>) -> Result<u32> {
    let Some(left @ 1..) = tx.get(STOCK, &dish)? else { return refuse("out", "Sold out.") };
    let number = tx.get(NUMBERS, "last")?.unwrap_or(0) + 1;
    tx.set(STOCK, &dish, &(left - 1))?;
    tx.set(NUMBERS, "last", &number)?;
    tx.set(NUMBERS, "count", &number)?;
    tx.emit(SOLD, number)?;
    Ok(number)
}

/// Returns the portions of all dishes.
fn restock(tx: Tx, Data(dish): Data<String>) -> Result<u32> {
    tx.set(STOCK, &dish, &(tx.get(STOCK, &dish)?.unwrap_or(0) + 3))?;
    Ok(tx.entries(STOCK)?.values().sum())
}

async fn look(tx: Tx) -> Result<Contents> {
    Ok((tx.entries(STOCK)?, tx.get(NUMBERS, "last")?.unwrap_or(0)))
}
