//! Dates and times of day, as numbers of days.

use time::{Date, Month};

/// The order of a date's parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Year,
    Day,
    Month,
}

pub(super) const ORDERS: [Order; 3] = [Order::Year, Order::Day, Order::Month];

/// A date with an optional time, in days since 1970.
pub(super) fn date(cell: &str, order: Order) -> Option<f64> {
    if cell.bytes().any(|byte| byte.is_ascii_alphabetic() && byte != b'T' && byte != b'Z') {
        return date_in_words(cell);
    }
    let (day, clock) = match cell.split_once(['T', ' ']) {
        Some((day, clock)) => (day, time_of_day(clock)?),
        None => (cell, 0.0),
    };
    let separator = day.chars().find(|letter| !letter.is_ascii_digit())?;
    if !['-', '/', '.'].contains(&separator) {
        return None;
    }
    let mut parts = day.split(separator).map(|part| {
        let is_short_number = part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit());
        if is_short_number { part.parse::<u16>().ok() } else { None }
    });
    let [first, second, third] = [parts.next()??, parts.next()??, parts.next()??];
    let (year, month, day) = match order {
        Order::Year => (first, second, third),
        Order::Day => (third, second, first),
        Order::Month => (third, first, second),
    };
    // Where a month comes first, slashes or dashes separate the parts.
    if parts.next().is_some() || year < 1000 || (order == Order::Month && separator == '.') {
        return None;
    }
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    Some(days(year, month, day)? + clock)
}

/// A date with an English month, such as `5 Mar 2026` or `March 5, 2026`.
fn date_in_words(cell: &str) -> Option<f64> {
    let parts =
        cell.split(|letter: char| !letter.is_alphanumeric()).filter(|part| !part.is_empty());
    let [first, second, third] = parts.collect::<Vec<_>>().try_into().ok()?;
    let (month, day) = match first.parse() {
        Ok(day) => (second, day),
        Err(_) => (first, second.parse().ok()?),
    };
    let is_name = |candidate: &Month| {
        let name = candidate.to_string();
        (month.len() == 3 || month.len() == name.len())
            && name.get(..month.len()).is_some_and(|start| start.eq_ignore_ascii_case(month))
    };
    let january = std::iter::successors(Some(Month::January), |month| Some(month.next()));
    let month = january.take(12).find(is_name)?;
    days(third.parse().ok().filter(|year| *year >= 1000)?, month, day)
}

/// Days since 1970.
fn days(year: u16, month: Month, day: u16) -> Option<f64> {
    /// The Julian day of 1 January 1970.
    const EPOCH: i32 = 2_440_588;
    let date = Date::from_calendar_date(year.into(), month, u8::try_from(day).ok()?).ok()?;
    Some(f64::from(date.to_julian_day() - EPOCH))
}

/// A time such as `10:30`, `10:30:15.5` or `10:30:00+02:00`, as a part of a day.
pub(super) fn time_of_day(clock: &str) -> Option<f64> {
    let clock = clock.trim_end_matches('Z');
    let zone = clock.find(['+', '-']);
    let (clock, zone) = clock.split_at(zone.unwrap_or(clock.len()));
    let hours = |text: &str| -> Option<f64> {
        let mut sum = 0.0;
        for (part, size) in text.split(':').zip([24.0, 1440.0, 86400.0, f64::NAN]) {
            let part: f64 = part.parse().ok().filter(|part| (0.0..60.0).contains(part))?;
            sum += part / size;
        }
        Some(sum).filter(|sum| sum.is_finite())
    };
    let shift = match zone.split_at_checked(1) {
        Some(("-", zone)) => -hours(zone)?,
        Some((_, zone)) => hours(zone)?,
        None => 0.0,
    };
    Some(hours(clock)? - shift)
}
