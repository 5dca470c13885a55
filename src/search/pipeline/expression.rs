//! The expressions of `APPLY` and `FILTER`. An operand that is missing gives null.

use kvorum_protocol::limits::{EXPRESSION_BYTES_MAX, QUERY_DEPTH_MAX, QUERY_TERMS_MAX};

use super::functions::{self, Function, numeric};
use crate::value::Value;
use crate::words::{Scanner, number, unescape};
use crate::{Result, check_limit, shown, unsupported};

/// The binary operators, from the lowest precedence to the highest.
const LEVELS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

pub enum Expression {
    Constant(Value<'static>),
    Column(usize),
    /// A column without which the expression fails.
    Required(usize),
    Not(Box<Expression>),
    /// Operators of one level, which apply from the left.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
    Call(Function, Vec<Expression>),
}

struct Parser<'a> {
    input: Scanner<'a>,
    /// Whether columns are required, outside of `exists`.
    is_strict: bool,
    operands: &'a mut usize,
    column: &'a mut dyn FnMut(&[u8]) -> Result<usize>,
}

impl Parser<'_> {
    fn whole(mut self) -> Result<Expression> {
        let expression = self.chain(0, 0)?;
        if self.input.rest().is_empty() { Ok(expression) } else { self.input.error() }
    }

    fn chain(&mut self, level: usize, depth: usize) -> Result<Expression> {
        let Some(operators) = LEVELS.get(level) else { return self.operand(depth + 1) };
        let (first, mut rest) = (self.chain(level + 1, depth)?, Vec::new());
        while let Some(operator) = operators.iter().find(|it| self.input.takes(it)) {
            rest.push((*operator, self.chain(level + 1, depth)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
    }

    fn operand(&mut self, depth: usize) -> Result<Expression> {
        *self.operands += 1;
        check_limit("terms", *self.operands, QUERY_TERMS_MAX)?;
        check_limit("levels", depth, QUERY_DEPTH_MAX)?;
        if let Some(digits) = self.input.decimal().and_then(number) {
            return Ok(Expression::Constant(digits.into()));
        }
        Ok(match ["(", "!", "-", "@", "\"", "'"].into_iter().find(|it| self.input.takes(it)) {
            Some("(") => {
                self.chain(0, depth).and_then(|inner| self.input.expect(")").map(|()| inner))?
            }
            Some("!") => Expression::Not(self.operand(depth + 1)?.into()),
            Some("-") => Expression::Chain(
                Expression::Constant(0.0.into()).into(),
                vec![("-", self.operand(depth + 1)?)],
            ),
            Some("@") => match (self.column)(&unescape(self.input.word()))? {
                column if self.is_strict => Expression::Required(column),
                column => Expression::Column(column),
            },
            Some(quote) => Expression::Constant(unescape(self.input.quoted(quote)?).into()),
            None => match &*shown(self.input.word()).to_ascii_lowercase() {
                "" => return self.input.error(),
                "null" => Expression::Constant(Value::Null),
                "inf" => Expression::Constant(f64::INFINITY.into()),
                name => self.call(name, depth)?,
            },
        })
    }

    fn call(&mut self, name: &str, depth: usize) -> Result<Expression> {
        self.input.expect("(")?;
        let Some((counts, function)) = functions::find(name) else {
            return unsupported(&format!("the function {name}"));
        };
        let mut arguments = vec![self.chain(0, depth)?];
        while self.input.takes(",") {
            arguments.push(self.chain(0, depth)?);
        }
        if let ("exists", [Expression::Required(column)]) = (name, &arguments[..]) {
            arguments[0] = Expression::Column(*column);
        }
        if !counts.contains(&arguments.len()) {
            fail!("Invalid arguments for function '{name}'");
        }
        self.input.expect(")").map(|()| Expression::Call(function, arguments))
    }
}

impl Expression {
    /// `column` returns the position of a property in the rows. `operands` counts those of all
    /// expressions of the command.
    pub fn parse(
        text: &[u8],
        operands: &mut usize,
        column: &mut dyn FnMut(&[u8]) -> Result<usize>,
    ) -> Result<Expression> {
        Parser { input: Scanner { text, at: 0 }, is_strict: false, operands, column }.whole()
    }

    /// Parses an expression that fails without one of its properties.
    pub fn parse_strict(
        text: &[u8],
        column: &mut dyn FnMut(&[u8]) -> Result<usize>,
    ) -> Result<Expression> {
        Parser { input: Scanner { text, at: 0 }, is_strict: true, operands: &mut 0, column }.whole()
    }

    /// Like [`evaluate`](Expression::evaluate), for a condition.
    pub fn test(&self, row: &[Value<'static>], bytes: &mut usize) -> Result<bool> {
        self.test_within(EXPRESSION_BYTES_MAX, row, bytes)
    }

    /// Like [`test`](Expression::test), with another limit for `bytes`.
    pub fn test_within(
        &self,
        max: usize,
        row: &[Value<'static>],
        bytes: &mut usize,
    ) -> Result<bool> {
        self.evaluate_within(max, row, bytes).map(|value| is_true(&value))
    }

    /// Adds the sizes of all intermediate values to `bytes`, which bounds time and memory.
    pub fn evaluate(&self, row: &[Value<'static>], bytes: &mut usize) -> Result<Value<'static>> {
        self.evaluate_within(EXPRESSION_BYTES_MAX, row, bytes)
    }

    fn evaluate_within(
        &self,
        max: usize,
        row: &[Value<'static>],
        bytes: &mut usize,
    ) -> Result<Value<'static>> {
        let value = match self {
            Expression::Constant(value) => value.clone(),
            Expression::Required(column) if row[*column] == Value::Missing => {
                fail!("a property is missing")
            }
            Expression::Column(column) | Expression::Required(column) => row[*column].clone(),
            Expression::Not(inner) => (!is_true(&inner.evaluate_within(max, row, bytes)?)).into(),
            Expression::Call(function, arguments) => function(
                &arguments
                    .iter()
                    .map(|it| it.evaluate_within(max, row, bytes))
                    .collect::<Result<Vec<_>>>()?,
            )?,
            Expression::Chain(first, rest) => rest.iter().try_fold(
                first.evaluate_within(max, row, bytes)?,
                |left, (operator, right)| match (*operator, is_true(&left)) {
                    ("||", result @ true) | ("&&", result @ false) => Ok(result.into()),
                    _ => apply(&left, operator, &right.evaluate_within(max, row, bytes)?),
                },
            )?,
        };
        *bytes += value.bytes();
        check_limit("bytes in an expression", *bytes, max).map(|()| value)
    }
}

fn is_true(value: &Value<'_>) -> bool {
    match value {
        Value::Number(number) => number.get() != 0.0,
        Value::String(text) => !text.is_empty(),
        Value::List(values) => !values.is_empty(),
        Value::Null | Value::Missing => false,
    }
}

fn apply(left: &Value<'_>, operator: &str, right: &Value<'_>) -> Result<Value<'static>> {
    let order = || match (left, right) {
        (Value::Number(_), _) | (_, Value::Number(_)) => {
            left.number()?.partial_cmp(&right.number()?)
        }
        _ if left.exists() && right.exists() => Some(left.cmp(right)),
        _ => (left.exists() == right.exists()).then_some(std::cmp::Ordering::Equal),
    };
    Ok(match operator {
        "||" | "&&" => is_true(right).into(),
        "==" => order().is_some_and(|it| it.is_eq()).into(),
        "!=" => order().is_none_or(|it| it.is_ne()).into(),
        "<" => order().is_some_and(|it| it.is_lt()).into(),
        "<=" => order().is_some_and(|it| it.is_le()).into(),
        ">" => order().is_some_and(|it| it.is_gt()).into(),
        ">=" => order().is_some_and(|it| it.is_ge()).into(),
        _ if !left.exists() || !right.exists() => Value::Null,
        "+" => (numeric(left)? + numeric(right)?).into(),
        "-" => (numeric(left)? - numeric(right)?).into(),
        "*" => (numeric(left)? * numeric(right)?).into(),
        "/" => (numeric(left)? / numeric(right)?).into(),
        "%" => (numeric(left)? % numeric(right)?).into(),
        _ => numeric(left)?.powf(numeric(right)?).into(),
    })
}
