//! Points on the Earth, and circles around them.

use std::ops::RangeInclusive;

use crate::Result;
use crate::words::{Words, number};

/// The values of Redis.
const EARTH_METERS: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;

/// The units of a coded degree, which are about a centimeter apart.
const STEPS: f64 = 1e7;

#[derive(Clone, Copy, Debug)]
pub struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    pub fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX)
            .then_some(Point { longitude, latitude })
    }

    /// Parses `longitude,latitude`.
    pub fn parse(text: &[u8]) -> Option<Point> {
        let at = text.iter().position(|byte| matches!(byte, b',' | b' '))?;
        Point::new(number(&text[..at])?, number(&text[at + 1..])?)
    }

    /// Returns a number that sorts by latitude.
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    pub fn code(self) -> u64 {
        let steps = |degrees: f64| u64::from(((degrees + 180.0) * STEPS).round() as u32);
        steps(self.latitude) << 32 | steps(self.longitude)
    }

    fn of_code(code: u64) -> Point {
        let degrees = |steps: u64| steps as f64 / STEPS - 180.0;
        Point { longitude: degrees(code & 0xffff_ffff), latitude: degrees(code >> 32) }
    }

    pub fn meters_to(self, other: Point) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let scale = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude)
            + scale * haversine(self.longitude - other.longitude);
        2.0 * EARTH_METERS * sum.sqrt().min(1.0).asin()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Circle {
    center: Point,
    meters: f64,
}

impl Circle {
    /// Takes a longitude, a latitude, a radius and a unit.
    pub fn parse(words: &mut Words<'_>) -> Result<Circle> {
        let center = Point::new(words.number("<lon>")?, words.number("<lat>")?);
        let radius = Some(words.number("<radius>")?).filter(|radius| *radius > 0.0);
        let unit = match &*words.choice("<unit>")? {
            "M" => 1.0,
            "KM" => 1000.0,
            "FT" => 0.3048,
            "MI" => 1609.34,
            _ => fail!("Invalid GeoFilter unit"),
        };
        let center = center.ok_or("Invalid GeoFilter lat/lon")?;
        Ok(Circle { center, meters: unit * radius.ok_or("Invalid GeoFilter radius")? })
    }

    /// Returns the codes of a band of latitudes that contains it.
    pub fn codes(self) -> RangeInclusive<u64> {
        let degrees = (self.meters / EARTH_METERS).to_degrees();
        let corner = |sign: f64| Point {
            longitude: sign * 180.0,
            latitude: self.center.latitude + sign * degrees,
        };
        corner(-1.0).code()..=corner(1.0).code()
    }

    /// Returns a fast test that only rejects codes whose longitude is outside of it.
    pub fn may_contain(self) -> impl Fn(u64) -> bool {
        let angle = (self.meters / EARTH_METERS).min(std::f64::consts::FRAC_PI_2);
        // A circle that comes close to a pole has all longitudes.
        let sine =
            Some(angle.sin() / self.center.latitude.to_radians().cos()).filter(|it| *it < 0.99);
        let degrees = sine.map_or(180.0, |it| it.asin().to_degrees()) + 1.0 / STEPS;
        move |code| {
            let apart = (Point::of_code(code).longitude - self.center.longitude).abs();
            apart.min(360.0 - apart) <= degrees
        }
    }

    pub fn contains(self, code: u64) -> bool {
        self.center.meters_to(Point::of_code(code)) <= self.meters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_test_accepts_every_point_of_a_circle() {
        let grid = |step: usize| {
            let point = |x: i32, y: i32| Point::new(x.into(), y.into()).unwrap();
            (-180..=180)
                .step_by(step)
                .flat_map(move |x| (-85..=85).step_by(step).map(move |y| point(x, y)))
        };
        let mut rejected = 0;
        for center in grid(40) {
            for circle in [1e5, 1e6, 5e6, 9e6, 2e7].map(|meters| Circle { center, meters }) {
                let may_contain = circle.may_contain();
                for code in grid(5).map(Point::code).filter(|code| !may_contain(*code)) {
                    assert!(!circle.contains(code), "{circle:?} has {code}");
                    rejected += 1;
                }
            }
        }
        assert!(rejected > 0);
    }
}
