//! The area of a search, and the cells that cover it.
//!
//! A search scans the cell of its center and up to eight neighbors. The size and the order of these
//! cells are Redis's, because they decide the order of an unsorted reply and what `ANY` selects.

use std::f64::consts::PI;

use kvorum_protocol::resp::Arguments;
use libm::{atan2, cos, sin};

use super::position::{Cell, EARTH_RADIUS_M, Position, SCORE_PRECISION};
use crate::command_error::CommandError::Words;
use crate::command_error::{Checked, CommandError};
use crate::score;
use crate::words::{is, short_integer};

/// Half the width of the Mercator projection.
const HALF_EQUATOR_M: f64 = 20_037_726.37;

/// The cells of a search in the order of its scan, as steps to the east and to the north.
const SCAN_ORDER: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// Parses a unit, and returns its length in meters.
pub(super) fn parse_unit(word: &[u8]) -> Checked<f64> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let meters = units.into_iter().find_map(|(name, meters)| is(word, name).then_some(meters));
    meters.ok_or(CommandError::Words("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn parse_length(word: &[u8], error: &'static str) -> Checked<f64> {
    score::parse(word).ok_or(CommandError::Words(error))
}

/// A shape whose lengths are not negative, but may be infinite.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { half_width: f64, half_height: f64 },
}

/// The shape of a search, in the client's unit.
#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) shape: Shape,
    /// The unit in meters.
    pub(super) unit: f64,
}

impl Area {
    pub(super) fn parse_circle(radius: &[u8], unit: &[u8]) -> Checked<Area> {
        let radius = parse_length(radius, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(CommandError::Words("ERR radius cannot be negative"));
        }
        Ok(Area { shape: Shape::Circle { radius }, unit: parse_unit(unit)? })
    }

    pub(super) fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Checked<Area> {
        let width = parse_length(width, "ERR need numeric width")?;
        let height = parse_length(height, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::Words("ERR height or width cannot be negative"));
        }
        let shape = Shape::Box { half_width: width / 2.0, half_height: height / 2.0 };
        Ok(Area { shape, unit: parse_unit(unit)? })
    }

    /// Returns the distance in meters from `center` to `position`, if the area contains it.
    pub(super) fn distance_within(self, center: Position, position: Position) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => {
                Some(center.distance(position)).filter(|meters| *meters <= radius * self.unit)
            }
            Shape::Box { half_width, half_height } => {
                let corner = Position { longitude: center.longitude, ..position };
                let is_within = corner.distance(center) <= half_height * self.unit
                    && position.distance(corner) <= half_width * self.unit;
                is_within.then(|| center.distance(position))
            }
        }
    }

    /// Returns the distinct cells to scan, in order.
    pub(super) fn cells(self, center: Position) -> Vec<Cell> {
        let (half_width, half_height, radius) = match self.shape {
            Shape::Circle { radius } => (radius, radius, radius),
            Shape::Box { half_width: x, half_height: y } => (x, y, (x * x + y * y).sqrt()),
        };
        let bounds = bounding_box(center, half_width * self.unit, half_height * self.unit);
        cover(center, radius * self.unit, bounds)
    }
}

/// Returns the distinct cells, in order, that cover an area with these bounds, which reaches
/// `radius` meters from its center.
pub(super) fn cover(center: Position, radius: f64, bounds: [f64; 4]) -> Vec<Cell> {
    let [west, east, south, north] = bounds;
    let mut precision = estimate_precision(radius, center.latitude);
    let estimated = center.cell(precision);
    let is_too_fine = estimated.neighbor(-1, 0).longitudes().start > west
        || estimated.neighbor(1, 0).longitudes().end < east
        || estimated.neighbor(0, -1).latitudes().start > south
        || estimated.neighbor(0, 1).latitudes().end < north;
    if is_too_fine && precision > 1 {
        precision -= 1;
    }
    let cell = center.cell(precision);
    let (longitudes, latitudes) = (cell.longitudes(), cell.latitudes());
    let is_outside = |(to_east, to_north): (i32, i32)| {
        to_east < 0 && longitudes.start < west
            || to_east > 0 && longitudes.end > east
            || to_north < 0 && latitudes.start < south
            || to_north > 0 && latitudes.end > north
    };
    let steps = SCAN_ORDER.into_iter().filter(|step| precision == 1 || !is_outside(*step));
    let mut cells: Vec<Cell> = steps.map(|(east, north)| cell.neighbor(east, north)).collect();
    // In a grid of four cells, the neighbors on opposite sides are the same.
    cells.dedup();
    cells
}

/// Returns the western, eastern, southern and northern bound in degrees, for lengths in meters. The
/// bounds do not wrap around, and an infinite length can make them NaN.
fn bounding_box(center: Position, half_width: f64, half_height: f64) -> [f64; 4] {
    let degrees = |radians: f64| radians / (PI / 180.0);
    let Position { longitude, latitude } = center;
    let height = degrees(half_height / EARTH_RADIUS_M);
    let (south, north) = (latitude - height, latitude + height);
    // The edge that is nearer to a pole spans more degrees.
    let polar_edge = if latitude < 0.0 { south } else { north };
    let width = degrees(half_width / EARTH_RADIUS_M / cos(polar_edge.to_radians()));
    [longitude - width, longitude + width, south, north]
}

/// Returns the precision at which a cell is about as large as a radius in meters.
fn estimate_precision(mut radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return SCORE_PRECISION;
    }
    let mut doublings: u32 = 0;
    while radius < HALF_EQUATOR_M {
        radius *= 2.0;
        doublings += 1;
    }
    // Cells get narrower towards the poles.
    let margin = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    doublings.saturating_sub(margin).clamp(1, SCORE_PRECISION)
}

/// The area of `BYPOLYGON`, with at least three vertices.
///
/// As in Valkey, its edges are straight lines in longitude and latitude, which never cross the
/// antimeridian.
pub(super) struct Polygon(Vec<Position>);

impl Polygon {
    /// Parses the number of vertices that `args` begins with, and their coordinates.
    pub(super) fn parse(args: Arguments<'_>) -> Checked<Polygon> {
        let count = short_integer(args.get(0)).or(Err(Words("ERR invalid number of vertices")))?;
        let count =
            usize::try_from(count).ok().filter(|it| (3..args.len().div_ceil(2)).contains(it));
        let count = count.ok_or(Words("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let vertex = |at: usize| Position::parse(args.get(2 * at + 1), args.get(2 * at + 2));
        (0..count).map(vertex).collect::<Checked<_>>().map(Polygon)
    }

    pub(super) fn vertex_count(&self) -> usize {
        self.0.len()
    }

    /// Returns the position from which distances count: the direction of the sum of the vertices,
    /// as unit vectors from the center of the Earth.
    pub(super) fn center(&self) -> Position {
        let [x, y, z] = self.0.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (east, north) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            [x + cos(north) * cos(east), y + cos(north) * sin(east), z + sin(north)]
        });
        let radians = [atan2(y, x), atan2(z, (x * x + y * y).sqrt())];
        let [longitude, latitude] = radians.map(|it| it / (PI / 180.0));
        Position::clamped(longitude, latitude)
    }

    /// Returns whether an odd number of edges lie due east of a position.
    pub(super) fn contains(&self, position: Position) -> bool {
        let Position { longitude, latitude } = position;
        let edges = self.0.iter().skip(1).chain(self.0.first()).zip(&self.0);
        let crossed = edges.filter(|(to, from)| {
            let (width, height) = (from.longitude - to.longitude, from.latitude - to.latitude);
            (to.latitude > latitude) != (from.latitude > latitude)
                && longitude < width * (latitude - to.latitude) / height + to.longitude
        });
        crossed.count() % 2 == 1
    }

    /// Returns the distinct cells to scan, in order.
    pub(super) fn cells(&self, center: Position) -> Vec<Cell> {
        let extent = |degrees: fn(&Position) -> f64| {
            let all = self.0.iter().map(degrees);
            [all.clone().fold(f64::MAX, f64::min), all.fold(f64::MIN, f64::max)]
        };
        let ([west, east], [south, north]) = (extent(|it| it.longitude), extent(|it| it.latitude));
        let corners = [(west, south), (west, north), (east, south), (east, north)];
        let distances =
            corners.map(|(longitude, latitude)| center.distance(Position { longitude, latitude }));
        cover(center, distances.into_iter().fold(0.0, f64::max), [west, east, south, north])
    }
}
