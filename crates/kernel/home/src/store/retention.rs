//! The kinds of points, and the points that a node retains of each kind.
//!
//! A point is named after its kind and the second in which it was made, like `hourly-1766534400`.

use std::{cmp::Reverse, time::Duration};

use fleet_proto::host::Point;
use fleet_types::Timestamp;

/// A kind of points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Series {
    pub(super) prefix: &'static str,
    /// Number of points that a node retains. Replaced HOMEs and points from the future count apart.
    pub(super) count: usize,
}

pub(super) const HOURLY: Series = Series { prefix: "hourly-", count: 24 };
pub(super) const DAILY: Series = Series { prefix: "daily-", count: 7 };
/// HOMEs and copies that another state has replaced.
pub(super) const LEFT: Series = Series { prefix: "left-", count: 10 };
/// HOMEs from before their first use by a newer version.
pub(super) const UPGRADE: Series = Series { prefix: "upgrade-", count: 5 };
const ALL: [Series; 4] = [HOURLY, DAILY, LEFT, UPGRADE];

/// Time for which a node retains a point of the series [`LEFT`].
pub(super) const LEFT_TIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// Time by which a point may be ahead of the clock. A point takes a later name if its own is taken,
/// and the clocks of nodes differ a little.
const AHEAD_MAX_S: u64 = 600;

/// Returns whether a point was made by a clock that was ahead of the present one. Such points count
/// apart, because they would otherwise stay the newest, and push all others out.
pub(super) fn is_from_future(made_s: u64, now_s: u64) -> bool {
    made_s > now_s.saturating_add(AHEAD_MAX_S)
}

/// Returns the kind of a point, and the time at which it was made, in seconds since 1970.
pub(super) fn parse_name(name: &str) -> Option<(Series, u32)> {
    ALL.into_iter().find_map(|it| Some((it, name.strip_prefix(it.prefix)?.parse().ok()?)))
}

/// Returns whether two points, perhaps on different nodes, are the same state of a HOME.
///
/// Their names may differ, because each node gives a point the next free name.
pub fn is_same_state(one: &Point, other: &Point) -> bool {
    let kind = |point: &Point| parse_name(&point.name).map(|(series, _)| series);
    (one.at_ms, one.uid) == (other.at_ms, other.uid) && kind(one) == kind(other)
}

/// Returns those of an agent's points that a node would retain at the time `now` if it had them
/// all. Each state appears once, and the newest of each kind comes first.
pub fn retained<'a>(points: impl Iterator<Item = &'a Point>, now: Timestamp) -> Vec<&'a Point> {
    let named = points.filter_map(|point| Some((parse_name(&point.name)?, point)));
    let mut named: Vec<((Series, u32), &Point)> = named.collect();
    named.sort_by_key(|((series, seconds), _)| (series.prefix, Reverse(*seconds)));
    let mut retained: Vec<&Point> = Vec::new();
    let group =
        |(series, seconds): (Series, u32)| (series, is_from_future(seconds.into(), now.0 / 1_000));
    for of_kind in named.chunk_by(|(one, _), (other, _)| group(*one) == group(*other)) {
        let first = retained.len();
        for ((series, seconds), point) in of_kind {
            let age = Duration::from_secs((now.0 / 1_000).saturating_sub((*seconds).into()));
            let is_new = !retained[first..].iter().any(|known| is_same_state(known, point));
            let alike = retained[first..].iter().filter(|it| it.is_replaced == point.is_replaced);
            let has_room = alike.count() < series.count;
            if is_new && has_room && (*series != LEFT || age <= LEFT_TIME) {
                retained.push(point);
            }
        }
    }
    retained
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(name: &str, at_ms: u64) -> Point {
        Point { name: name.into(), at_ms, ..Point::default() }
    }

    #[test]
    fn each_state_counts_once_and_only_the_newest_of_each_kind_are_retained() {
        let day = 24 * 3_600;
        let mut points: Vec<Point> = (1..=9).map(|n| point(&format!("daily-{n}"), n)).collect();
        points.push(point("daily-10", 9));
        points.push(point("hourly-9", 9));
        points.push(point("left-1", 1));
        points.push(point(&format!("left-{}", 2 * day), 2));
        points.push(point("copy", 20));
        let kept = retained(points.iter(), Timestamp(8 * day * 1_000));
        let names: Vec<&str> = kept.iter().map(|point| point.name.as_str()).collect();
        let dailies =
            ["daily-10", "daily-8", "daily-7", "daily-6", "daily-5", "daily-4", "daily-3"];
        assert_eq!(names, [&dailies[..], &["hourly-9", "left-172800"]].concat());
    }
}
