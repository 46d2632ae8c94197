//! The code blocks of `docs/tenants.md`.

use exosphere::live::{functions::Extract, *};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;

/// The claims of a user.
#[derive(Deserialize, Serialize)]
struct Account {
    tenant: i32,
    name: String,
}

fn user_of(tenant: i32, name: &str) -> Result<Principal> {
    Ok(Principal::new(&format!("{tenant}/{name}"))?)
}

async fn sign_in(State(pool): State<PgPool>, cookies: Cookies) -> Result<Principal> {
    let query = sqlx::query_as("SELECT tenant, name FROM logins WHERE token = $1");
    let query = query.bind(cookies.get("session"));
    let login: Option<(i32, String)> = query.fetch_optional(&pool).await?;
    let Some((tenant, name)) = login else {
        return refuse("unauthorized", "Please sign in.");
    };
    Ok(user_of(tenant, &name)?.with_claims(&Account { tenant, name })?)
}

async fn employee(
    State(pool): State<PgPool>,
    Claims(account): Claims<Account>,
    Path(tenant): Path<i32>,
) -> Result<Allow> {
    let user = sqlx::query("SELECT FROM users WHERE tenant = $1 AND name = $2");
    let user = user.bind(tenant).bind(&account.name).fetch_optional(&pool).await?;
    if account.tenant != tenant || user.is_none() {
        return refuse("employees_only", "You do not work here.");
    }
    Ok(Allow::write())
}

async fn colleagues(State(pool): State<PgPool>, Claims(account): Claims<Account>) -> Result<Allow> {
    let names = sqlx::query_scalar("SELECT name FROM users WHERE tenant = $1");
    let names: Vec<String> = names.bind(account.tenant).fetch_all(&pool).await?;
    if !names.contains(&account.name) {
        return refuse("employees_only", "You do not work here.");
    }
    let users = names.iter().map(|name| user_of(account.tenant, name));
    Ok(Allow::read().see_only(users.collect::<Result<Vec<_>>>()?))
}

/// A transaction that sees only the rows of the topic's tenant.
struct Desk {
    tx: Tx,
    tenant: i32,
}

impl Extract for Desk {
    type From = (Tx, Path<i32>);

    async fn extract((mut tx, Path(tenant)): Self::From) -> Result<Self> {
        let sql = "SELECT set_config('role', 'desk_tenant', true),
                          set_config('desk.tenant', $1, true)";
        sqlx::query(sql).bind(tenant.to_string()).execute(&mut *tx).await?;
        Ok(Self { tx, tenant })
    }
}

const ASSIGNED: Event<String> = Event::new("assigned");

#[derive(Deserialize)]
struct NewTicket {
    title: String,
    assignee: String,
}

async fn load(Desk { mut tx, .. }: Desk) -> Result<Versioned> {
    let titles = sqlx::query_scalar("SELECT title FROM tickets ORDER BY id");
    let titles: Vec<String> = titles.fetch_all(&mut *tx).await?;
    Ok(tx.versioned(titles))
}

async fn open(Desk { mut tx, tenant }: Desk, Data(ticket): Data<NewTicket>) -> Result {
    let insert = sqlx::query("INSERT INTO tickets (title, assignee) VALUES ($1, $2)");
    insert.bind(&ticket.title).bind(&ticket.assignee).execute(&mut *tx).await?;
    tx.emit_to_user(user_of(tenant, &ticket.assignee)?, ASSIGNED, ticket.title).await?;
    tx.invalidate().await
}

pub(crate) fn app(pool: PgPool) -> App<PgPool> {
    let tickets = Channel::new(employee).load(load).on("open", open);
    App::with_state(pool.clone())
        .postgres(pool)
        .sign_in(sign_in)
        .online(colleagues)
        .channel("/t/{tenant}/tickets", tickets)
}
