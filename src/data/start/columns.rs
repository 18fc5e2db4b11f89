//! Which column of a table of parameters has what.

use csv::StringRecord;

use crate::cells::plain_name;
use crate::excerpt;

/// What a column can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Name,
    Value,
    Sigma,
    Min,
    Max,
    /// `int`, `float` or `choice`.
    Type,
    /// Yes or no, or `log` or `linear`.
    Log,
    Grid,
    /// The names among which it chooses.
    Choices,
    /// Yes or no.
    Whole,
    /// Yes or no.
    Fixed,
    /// The learning rate of an engine tuner. It is only written back.
    Rate,
}

/// The headers of each role, without capitals, blanks and underscores. The first one is the usual one.
const HEADERS: [(Role, &[&str]); 12] = [
    (Role::Name, &["name", "parameter", "param", "parametername", "option", "variable"]),
    (
        Role::Value,
        &[
            "value",
            "start",
            "startvalue",
            "firstvalue",
            "initial",
            "initialvalue",
            "init",
            "default",
            "current",
            "x0",
        ],
    ),
    (Role::Sigma, &["sigma", "step", "stepsize", "cend", "width", "std", "delta"]),
    (Role::Min, &["min", "minimum", "minvalue", "lower", "lowerbound", "low", "lb"]),
    (Role::Max, &["max", "maximum", "maxvalue", "upper", "upperbound", "high", "ub"]),
    (Role::Type, &["type", "dtype"]),
    (Role::Log, &["log", "scale", "logscale"]),
    (Role::Grid, &["grid"]),
    (Role::Choices, &["choices", "categories"]),
    (Role::Whole, &["int", "integer", "integrality", "whole"]),
    (Role::Fixed, &["fixed", "frozen"]),
    (Role::Rate, &["rend"]),
];

const FISHTEST: [Role; 6] =
    [Role::Name, Role::Value, Role::Min, Role::Max, Role::Sigma, Role::Rate];
const OPEN_BENCH: [Role; 7] =
    [Role::Name, Role::Type, Role::Value, Role::Min, Role::Max, Role::Sigma, Role::Rate];

/// The table that OpenBench shows of a tuning. `Curr` has the tuned values.
const DIGEST: [(&str, Option<Role>); 9] = [
    ("name", Some(Role::Name)),
    ("curr", Some(Role::Value)),
    ("start", None),
    ("min", Some(Role::Min)),
    ("max", Some(Role::Max)),
    ("c", None),
    ("cend", Some(Role::Sigma)),
    ("r", None),
    ("rend", Some(Role::Rate)),
];

/// The role that a header names.
pub(super) fn role_of(header: &str) -> Option<Role> {
    let header = plain_name(header);
    HEADERS.iter().find(|(_, names)| names.contains(&header.as_str())).map(|(role, _)| *role)
}

/// The lists of engine tuners. They need no header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tuner {
    /// `name,value,min,max,c_end,r_end`
    Fishtest,
    /// `name, int|float, value, min, max, c_end, r_end`
    OpenBench,
}

/// The role of each column. `None` stands for a column that is left out.
#[derive(Debug)]
pub(super) struct Roles {
    pub(super) of_columns: Vec<Option<Role>>,
    pub(super) tuner: Option<Tuner>,
    /// What the user should know about them.
    pub(super) notes: Vec<String>,
}

impl Roles {
    /// The columns of a table without a header, whose first row has this number of cells.
    pub(super) fn by_place(first: &StringRecord, cells: usize) -> Result<Roles, String> {
        use Role::*;
        let has_type = first.get(1).is_some_and(|cell| ["int", "float"].contains(&cell));
        let (roles, tuner): (&[Role], _) = match cells {
            ..=3 => (&[Name, Value, Sigma], None),
            6 => (&FISHTEST, Some(Tuner::Fishtest)),
            7 if has_type => (&OPEN_BENCH, Some(Tuner::OpenBench)),
            _ => {
                return Err(format!(
                    "has {cells} cells, and no header says what they mean; add one, such as name,value,sigma,min,max"
                ));
            }
        };
        Ok(Roles::of_list(roles.iter().copied().map(Some).collect(), tuner))
    }

    fn of_list(of_columns: Vec<Option<Role>>, tuner: Option<Tuner>) -> Roles {
        let notes =
            tuner.map(|tuner| format!("it is read as a list of {tuner:?}, with c_end as sigma"));
        Roles { of_columns, tuner, notes: Vec::from_iter(notes) }
    }

    /// The columns that a header names. `has_numbers` says whether a column holds any.
    pub(super) fn by_name(
        header: &StringRecord,
        has_numbers: impl Fn(usize) -> bool,
    ) -> Result<Roles, String> {
        if header.iter().map(plain_name).eq(DIGEST.map(|(name, _)| name)) {
            return Ok(Roles {
                of_columns: DIGEST.map(|(_, role)| role).into(),
                tuner: Some(Tuner::OpenBench),
                notes: vec!["it is read as a digest of OpenBench, starting from Curr".into()],
            });
        }
        let mut roles = Vec::from_iter(header.iter().map(role_of));
        if roles == FISHTEST.map(Some) || roles == OPEN_BENCH.map(Some) {
            let is_fishtest = roles.len() == FISHTEST.len();
            let tuner = if is_fishtest { Tuner::Fishtest } else { Tuner::OpenBench };
            return Ok(Roles::of_list(roles, Some(tuner)));
        }
        let quoted = |column: usize| format!("{:?}", excerpt(&header[column]));
        for (column, role) in roles.iter().enumerate().filter(|(_, role)| role.is_some()) {
            if let Some(earlier) = roles[..column].iter().position(|other| other == role) {
                let (earlier, later) = (quoted(earlier), quoted(column));
                return Err(format!("the columns {earlier} and {later} mean the same; rename one"));
            }
        }
        let unknown = |roles: &[Option<Role>]| {
            Vec::from_iter((0..roles.len()).filter(|column| roles[*column].is_none()))
        };
        if !roles.contains(&Some(Role::Name)) {
            let first = unknown(&roles).into_iter().find(|column| !has_numbers(*column));
            roles[first.ok_or("no column has the parameters' names; call it name")?] =
                Some(Role::Name);
        }
        let mut notes = Vec::new();
        let mut numbers = unknown(&roles);
        numbers.retain(|column| has_numbers(*column) && !header[*column].is_empty());
        let has = |role| roles.contains(&Some(role));
        if !has(Role::Value) {
            match numbers[..] {
                [] if (has(Role::Min) && has(Role::Max)) || has(Role::Choices) => {}
                [] => return Err("no column has the first values; add one called value".into()),
                [only] if !has(Role::Min) && !has(Role::Max) => {
                    roles[only] = Some(Role::Value);
                    notes.push(format!("the column {} is read as the first values", quoted(only)));
                }
                _ => {
                    let names = crate::listed(numbers.iter().map(|column| quoted(*column)));
                    return Err(format!(
                        "it is unclear what the numbers under {names} mean; call the columns value, sigma, min or max"
                    ));
                }
            }
        }
        if header.iter().any(|name| plain_name(name) == "step") && roles.contains(&Some(Role::Min))
        {
            notes.push("the column step is read as sigma; if it is the distance between the allowed values, as in Optuna, call it grid".into());
        }
        let mut left_out = unknown(&roles);
        left_out.retain(|column| !header[*column].is_empty());
        if !left_out.is_empty() {
            notes.push(format!(
                "these columns are left out: {}. The known ones are name, value, sigma, min, max, type, log, grid, choices and fixed",
                crate::listed(left_out.into_iter().map(quoted))
            ));
        }
        Ok(Roles { of_columns: roles, tuner: None, notes })
    }

    /// The column with this role.
    pub(super) fn column(&self, role: Role) -> Option<usize> {
        self.of_columns.iter().position(|other| *other == Some(role))
    }
}
