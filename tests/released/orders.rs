//! `orders ADDRESS CLUSTER DATABASE [install]`: a list in PostgreSQL, as version 0.2.1 teaches it. Without `install`, the user's migrations own the schema.
use exosphere::{Node, live::*, postgres::Tx};

const ADDED: Event<String> = Event::new("added");

async fn load(mut tx: Tx, Path(list): Path<String>) -> Result<Versioned> {
    let sql = "SELECT text FROM items WHERE list = $1 ORDER BY id";
    let items: Vec<String> = sqlx::query_scalar(sql).bind(list).fetch_all(&mut *tx).await?;
    Ok(tx.versioned(items))
}

async fn add(mut tx: Tx, Path(list): Path<String>, Data(text): Data<String>) -> Result<i64> {
    if text.is_empty() {
        return refuse("empty", "Name an item.");
    }
    let sql = "INSERT INTO items (list, text) VALUES ($1, $2) RETURNING id";
    let id = sqlx::query_scalar(sql).bind(list).bind(&text).fetch_one(&mut *tx).await?;
    tx.change(ADDED, text).await?;
    Ok(id)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let pool = sqlx::PgPool::connect(&args[3]).await?;
    if args.len() > 4 {
        exosphere::postgres::install(&pool).await?;
    }
    let news = Channel::new(anyone).history(exosphere::History::default());
    let app = App::new()
        .postgres(pool)
        .channel("/list/{id}", Channel::new(anyone).load(load).on("add", add))
        .channel("/news", news);
    let node = Node::builder(&args[2]).mount(app).start().await?;
    Ok(node.serve(args[1].as_str()).await?)
}
