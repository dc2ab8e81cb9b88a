//! Times with names in them, as date(1), journalctl(1) and mail headers print them in English.

use jiff::civil::Date;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Rewrites a time in lower case without weekday, name of the month, `am` and `pm`: `2027-01-02 14:03:07 cet`. Without a year,
/// it is the last such day up to `today`. `None` if it has such words, but is no time.
pub(super) fn in_numbers(text: &str, today: Option<Date>) -> Option<String> {
    let mut words = Vec::from_iter(text.split([' ', ',']).filter(|word| !word.is_empty()));
    let has_weekday = take(&mut words, |word| position(&WEEKDAYS, word)).is_some();
    let month = take(&mut words, |word| position(&MONTHS, word));
    let half = take(&mut words, |word| ["am", "pm"].iter().position(|it| *it == word));
    if (has_weekday, month, half) == (false, None, None) {
        return Some(text.to_owned());
    }
    let clock = words.iter().position(|word| word.contains(':'))?;
    let (hour, rest) = words[clock].split_once(':')?;
    let time = match half {
        None => format!("{hour}:{rest}"),
        Some(half) => {
            let hour = hour.parse().ok().filter(|hour| (1..=12_usize).contains(hour))?;
            format!("{}:{rest}", hour % 12 + 12 * half)
        }
    };
    words[clock] = &time;
    let Some(month) = month else {
        // A weekday alone would be taken for today.
        return (!has_weekday || clock > 0).then(|| words.join(" "));
    };
    let digits = |word: &str| word.bytes().all(|it| it.is_ascii_digit()).then_some(word.len());
    let day =
        take(&mut words, |word| word.parse().ok().filter(|_| matches!(digits(word), Some(..=2))))?;
    let year = take(&mut words, |word| word.parse().ok().filter(|_| digits(word) == Some(4)));
    let month = i8::try_from(month + 1).ok()?;
    let last_year = || today.map(|it| it.year() - i16::from((month, day) > (it.month(), it.day())));
    Some(format!("{} {}", Date::new(year.or_else(last_year)?, month, day).ok()?, words.join(" ")))
}

/// Removes the first word that has a meaning.
fn take<T>(words: &mut Vec<&str>, meaning: impl Fn(&str) -> Option<T>) -> Option<T> {
    let (at, found) = words.iter().enumerate().find_map(|(at, word)| Some((at, meaning(word)?)))?;
    words.remove(at);
    Some(found)
}

/// A name may be cut to its first three letters.
fn position(names: &[&str], word: &str) -> Option<usize> {
    names.iter().position(|name| *name == word || name[..3] == *word)
}
