//! The area of `BYPOLYGON`. As in Valkey, its edges are straight lines in longitude and latitude,
//! which never cross the antimeridian.

use std::f64::consts::PI;

use kvorum_protocol::resp::Arguments;
use libm::{atan2, cos, sin};

use super::area::cover;
use super::position::{Cell, Position};
use crate::command_error::Checked;
use crate::command_error::CommandError::Words;
use crate::words::short_integer;

/// At least three vertices.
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
