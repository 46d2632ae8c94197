//! What the shop's calls would answer if they ran one after the other.

use porcupine_rs::{Model, Operation};

use crate::shop::Contents;

/// A call with its answer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Call {
    Discard(String, Option<u32>),
    Look(Contents),
    Restock(String, u32),
    Sell(String, Option<u32>),
}

pub(crate) type History = Vec<Operation<Shop>>;

/// All tables are one state, and a transaction is one step. So a linearizable history is strictly serializable.
#[derive(Clone, Debug)]
pub(crate) struct Shop;

impl Model for Shop {
    type State = Contents;
    type Op = Call;
    type Metadata = ();

    fn init() -> Contents {
        Contents::default()
    }

    fn step(before: &Contents, call: &Call) -> (bool, Contents) {
        let (mut stock, mut last) = before.clone();
        let fits = match call {
            Call::Discard(dish, answer) => stock.remove(dish) == *answer,
            Call::Look(answer) => answer == before,
            Call::Restock(dish, answer) => {
                *stock.entry(dish.clone()).or_default() += 3;
                stock.values().sum::<u32>() == *answer
            }
            Call::Sell(dish, answer) => match stock.get_mut(dish) {
                Some(left @ 1..) => {
                    *left -= 1;
                    last += 1;
                    *answer == Some(last)
                }
                _ => answer.is_none(),
            },
        };
        (fits, (stock, last))
    }
}

/// Asserts that a history is strictly serializable, and that it would not be with any of some errors.
pub(crate) fn check(history: &History, run: &str) {
    assert!(porcupine_rs::check_operations(history), "{run}: {history:#?}");
    let sale = history.iter().position(|it| matches!(it.op, Call::Sell(_, Some(_))));
    let sale = sale.unwrap_or_else(|| panic!("{run}: nothing was sold"));
    let (mut lost, mut repeated, mut stale) = (history.clone(), history.clone(), history.clone());
    lost.remove(sale);
    repeated.push(history[sale].clone());
    let after_the_sale = history[sale].return_time + 1;
    stale.push(Operation {
        call_time: after_the_sale,
        return_time: after_the_sale + 1,
        op: Call::Look(Shop::init()),
        ..history[sale].clone()
    });
    for (error, planted) in [("lost", lost), ("repeated", repeated), ("stale", stale)] {
        assert!(!porcupine_rs::check_operations(&planted), "{run}: a {error} sale goes unnoticed");
    }
}
