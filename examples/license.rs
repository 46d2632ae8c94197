//! The vendor's tool: makes keys, issues licences, and shows what they say.
//!
//! ```text
//! cargo run --release --example license -- keygen --out DIR
//! cargo run --release --example license -- issue --key FILE --customer NAME --nodes N [--spare N]
//!                                                [--start DATE] [--end DATE | --days D] [--grace DAYS]
//!                                                [--cluster NAME] [--feature NAME]... --out FILE
//! cargo run --release --example license -- inspect FILE
//! cargo run --release --example license -- verify --public FILE [--public FILE]... FILE
//! ```
//!
//! `keygen` writes two files: `vendor.key`, which signs licences and must stay with the vendor, and
//! `vendor.pub`, which goes into the application. The tool never overwrites a file.
//!
//! Dates are written as `2027-06-30`. `docs/licensing.md` shows the tool in use.

use std::{
    error::Error,
    fmt,
    fs::{self, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
    str::FromStr,
    time::{Duration, SystemTime},
};

use clap::{Parser, Subcommand};
use exosphere::{Grant, License, NotInForce, PublicKey, SigningKey, Validity};

/// Makes, issues and reads licences.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Makes a pair of keys, in files of a directory, which is made if it is missing.
    Keygen {
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Signs a licence.
    Issue(Issue),
    /// Shows what a licence says, without a check of its signature.
    Inspect { file: PathBuf },
    /// Checks that a vendor has signed a licence, and that it has not expired.
    Verify {
        /// The vendor's public key. May be given many times: one of the keys must have signed.
        #[arg(long, value_name = "FILE", required = true)]
        public: Vec<PathBuf>,
        file: PathBuf,
    },
}

#[derive(clap::Args)]
struct Issue {
    /// The vendor's secret key.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Whom it is for.
    #[arg(long, value_name = "NAME")]
    customer: String,
    /// How many nodes of a cluster may be active at the same time.
    #[arg(long, value_name = "N")]
    nodes: u32,
    /// How many further nodes may be active for some minutes, during a deploy.
    #[arg(long, value_name = "N", default_value_t = 0)]
    spare: u32,
    /// Its first day, as YYYY-MM-DD. Without this, it is valid at once.
    #[arg(long, value_name = "DATE")]
    start: Option<Date>,
    /// Its last day, as YYYY-MM-DD. Without this or --days, it never ends.
    #[arg(long, value_name = "DATE", conflicts_with = "days")]
    end: Option<Date>,
    /// How many days after its first day it ends.
    #[arg(long, value_name = "D")]
    days: Option<u32>,
    /// For how many days after its end it stays in force.
    #[arg(long, value_name = "DAYS", default_value_t = Grant::GRACE_DAYS)]
    grace: u16,
    /// The one cluster it is for. Without this, it is for any.
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// What else it allows. May be given many times.
    #[arg(long, value_name = "NAME")]
    feature: Vec<String>,
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("license: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<(), Box<dyn Error>> {
    match command {
        Command::Keygen { out } => generate(&out),
        Command::Issue(arguments) => issue(arguments),
        Command::Inspect { file } => {
            let grant = License::inspect(read(&file)?).map_err(|error| named(&file, error))?;
            print!("{}", describe(&grant));
            Ok(())
        }
        Command::Verify { public, file } => verify(&public, &file),
    }
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(out)?;
    let key = SigningKey::generate();
    let (secret, public) = (out.join("vendor.key"), out.join("vendor.pub"));
    write_new(&secret, &key.to_text(), true)?;
    write_new(&public, &key.public_key().to_string(), false)?;
    println!("{}: keep it secret, it signs licences", secret.display());
    println!("{}: {}", public.display(), key.public_key());
    Ok(())
}

fn issue(arguments: Issue) -> Result<(), Box<dyn Error>> {
    let key = SigningKey::read(read(&arguments.key)?);
    let key = key.map_err(|error| named(&arguments.key, error))?;
    let mut grant = Grant::new(arguments.customer, arguments.nodes)?;
    let start = arguments.start.unwrap_or_else(Date::today);
    if let Some(days) = arguments.days {
        grant = grant.for_days(start.time(), days);
    } else if let Some(end) = arguments.end {
        if end < start {
            let advice = "give a later --end or an earlier --start";
            return Err(format!("the end, {end}, is before the start, {start}: {advice}").into());
        }
        grant.not_before = start.seconds();
        grant.expires = Some(end.seconds());
    } else if arguments.start.is_some() {
        grant.not_before = start.seconds();
    }
    grant.spare_nodes = arguments.spare;
    grant.grace_days = arguments.grace;
    grant.cluster = arguments.cluster;
    grant.features = arguments.feature;
    let license = key.issue(&grant)?;
    write_new(&arguments.out, &license.to_string(), false)?;
    print!("{}", describe(license.grant()));
    if matches!(license.validity(now()), Validity::Grace | Validity::Expired) {
        eprintln!("license: warning: this licence has already ended");
    }
    Ok(())
}

fn verify(public: &[PathBuf], file: &Path) -> Result<(), Box<dyn Error>> {
    let mut vendors = Vec::new();
    for path in public {
        vendors.push(PublicKey::read(read(path)?).map_err(|error| named(path, error))?);
    }
    let license = License::verify(read(file)?, &vendors).map_err(|error| named(file, error))?;
    // For its own cluster, if it is for one.
    let cluster = license.grant().cluster.as_deref().unwrap_or_default();
    match license.check(cluster, now()) {
        Ok(()) | Err(NotInForce::NotYet { .. }) => {}
        Err(error) => return Err(named(file, error).into()),
    }
    print!("{}", describe(license.grant()));
    match (license.validity(now()), license.grant().end()) {
        (Validity::NotYet, _) => {
            let start = Date::of(license.grant().not_before);
            println!("signed; it begins on {start}, and can be installed before that");
        }
        (Validity::Grace, Some(end)) => {
            let days = license.grant().grace_days;
            println!("signed; it ended on {end}, and nodes can start for {days} days after that");
        }
        _ => println!("signed, and valid now"),
    }
    Ok(())
}

/// What is in a licence, one thing a line.
fn describe(grant: &Grant) -> String {
    let issued = match grant.issued_ms {
        Some(issued_ms) => Date::of(issued_ms / 1_000).to_string(),
        None => "unknown".to_owned(),
    };
    let start = match grant.not_before {
        0 => "at once".to_owned(),
        seconds => Date::of(seconds).to_string(),
    };
    let end = grant.end().map_or_else(|| "never".to_owned(), |end| end.to_string());
    let cluster = grant.cluster.as_deref().unwrap_or("any");
    let features = match grant.features.is_empty() {
        true => "none".to_owned(),
        false => grant.features.join(", "),
    };
    format!(
        "licence   {}\ncustomer  {}\nnodes     {}\nspare     {}\n\
         issued    {issued}\nstarts    {start}\nends      {end}\ngrace     {} days\n\
         cluster   {cluster}\nfeatures  {features}\n",
        grant.id, grant.customer, grant.max_nodes, grant.spare_nodes, grant.grace_days
    )
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| named(path, error))
}

/// Writes a line to a file that is not there yet, which only its owner may read if it is secret.
fn write_new(path: &Path, line: &str, is_secret: bool) -> Result<(), String> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    if is_secret {
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    }
    #[cfg(not(unix))]
    let _ = is_secret;
    let written = options.open(path).and_then(|mut file| writeln!(file, "{line}"));
    written.map_err(|error| named(path, error))
}

/// What is wrong with a file.
fn named(path: &Path, error: impl Error) -> String {
    format!("{}: {error}", path.display())
}

#[expect(clippy::disallowed_methods, reason = "the tool is no node")]
fn now() -> SystemTime {
    SystemTime::now()
}

/// A day of the calendar, in UTC.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Date {
    days_since_1970: u64,
}

impl Date {
    const DAY_SECONDS: u64 = 24 * 60 * 60;

    /// The calendar repeats after 400 years.
    const DAYS_OF_400_YEARS: u64 = 146_097;

    /// Returns the day of a time in seconds since 1970.
    fn of(seconds: u64) -> Self {
        Self { days_since_1970: seconds / Self::DAY_SECONDS }
    }

    fn today() -> Self {
        Self::of(now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
    }

    /// Returns when the day begins, in seconds since 1970.
    fn seconds(self) -> u64 {
        self.days_since_1970 * Self::DAY_SECONDS
    }

    fn time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.seconds())
    }
}

impl FromStr for Date {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |part: &str, digits: usize| {
            let is_number = part.len() == digits && part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse::<u64>().ok().filter(|_| is_number)
        };
        let numbers = match text.split('-').collect::<Vec<_>>()[..] {
            [year, month, day] => [number(year, 4), number(month, 2), number(day, 2)],
            _ => [None; 3],
        };
        let [Some(year), Some(month), Some(day)] = numbers else {
            return Err("write a date as YYYY-MM-DD, such as 2027-06-30".to_owned());
        };
        if year < 1970 {
            return Err("the year must be 1970 or later".to_owned());
        }
        if !(1..=12).contains(&month) {
            return Err("the month must be from 01 to 12: a date is YYYY-MM-DD".to_owned());
        }
        let last = days_of_month(year, month);
        if !(1..=last).contains(&day) {
            return Err(format!("the days of {year}-{month:02} are 01 to {last}"));
        }
        let of_years: u64 = (1970..year).map(days_of_year).sum();
        let of_months: u64 = (1..month).map(|month| days_of_month(year, month)).sum();
        Ok(Self { days_since_1970: of_years + of_months + day - 1 })
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut year = 1970 + self.days_since_1970 / Self::DAYS_OF_400_YEARS * 400;
        let mut days = self.days_since_1970 % Self::DAYS_OF_400_YEARS;
        while days >= days_of_year(year) {
            days -= days_of_year(year);
            year += 1;
        }
        let mut month = 1;
        while days >= days_of_month(year, month) {
            days -= days_of_month(year, month);
            month += 1;
        }
        write!(f, "{year}-{month:02}-{:02}", days + 1)
    }
}

fn days_of_year(year: u64) -> u64 {
    (1..=12).map(|month| days_of_month(year, month)).sum()
}

fn days_of_month(year: u64, month: u64) -> u64 {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 if is_leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}
