//! The language of the `filter` parameter.
//!
//! ```text
//! filter     = all {"or" all}
//! all        = term {"and" term}
//! term       = "not" term | "(" filter ")" | comparison
//! comparison = selector ("==" | "!=" | ["not"] "contains") value
//!            | value ["not"] "in" selector | selector "is" ["not"] "empty"
//! selector   = word {"." word | "[" string "]"}
//! ```

use serde_json::Value;

const DEPTH_MAX: usize = 32;

type Parsed<T> = Result<T, String>;

/// A parsed filter.
#[derive(Debug)]
pub struct Filter(Expression);

#[derive(Debug)]
enum Expression {
    Any(Vec<Expression>),
    All(Vec<Expression>),
    Not(Box<Expression>),
    Comparison(Comparison),
}

#[derive(Debug)]
struct Comparison {
    selector: Vec<String>,
    test: Test,
    is_negated: bool,
}

#[derive(Debug)]
enum Test {
    Equals(String),
    Contains(String),
    IsEmpty,
}

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// A description of the syntax error.
    pub fn parse(text: &str) -> Parsed<Filter> {
        let mut parser = Parser(text);
        let expression = parser.any(0)?;
        if parser.0.trim().is_empty() {
            Ok(Filter(expression))
        } else {
            Err(parser.expected("`and`, `or` or the end"))
        }
    }

    /// Whether an element of a response passes.
    ///
    /// # Errors
    /// A selector does not exist, or its type does not suit the operator.
    pub fn matches(&self, value: &Value) -> Parsed<bool> {
        self.0.matches(value)
    }
}

impl Expression {
    fn matches(&self, value: &Value) -> Parsed<bool> {
        match self {
            Expression::Any(all) => {
                all.iter().try_fold(false, |any, it| Ok(it.matches(value)? || any))
            }
            Expression::All(all) => {
                all.iter().try_fold(true, |all, it| Ok(it.matches(value)? && all))
            }
            Expression::Not(inner) => Ok(!inner.matches(value)?),
            Expression::Comparison(comparison) => comparison.matches(value, 0),
        }
    }
}

impl Comparison {
    /// Tests the value that the first `depth` parts of the selector have selected.
    fn matches(&self, value: &Value, depth: usize) -> Parsed<bool> {
        let invalid = |cause| format!("the selector {} {cause}", self.selector.join("."));
        let Some(name) = self.selector.get(depth) else {
            let holds = self
                .test
                .holds(value)
                .ok_or_else(|| invalid("does not support this comparison"))?;
            return Ok(holds != self.is_negated);
        };
        let is_map = |name: &String| name.ends_with("Meta") || name.ends_with("TaggedAddresses");
        match (value, value.get(name)) {
            (Value::Array(all), _) => {
                all.iter().try_fold(false, |any, it| Ok(any || self.matches(it, depth)?))
            }
            (_, Some(field)) => self.matches(field, depth + 1),
            _ if self.selector[..depth].last().is_some_and(is_map) => {
                Ok(matches!(self.test, Test::IsEmpty) != self.is_negated)
            }
            _ => Err(invalid("does not exist")),
        }
    }
}

impl Test {
    fn holds(&self, value: &Value) -> Option<bool> {
        Some(match (self, value) {
            (Test::Equals(text), Value::String(it)) => it == text,
            (Test::Equals(text), Value::Number(it)) => it.as_i128() == Some(text.parse().ok()?),
            (Test::Equals(text), Value::Bool(it)) => *it == text.parse::<bool>().ok()?,
            (Test::Contains(text), Value::String(it)) => it.contains(text),
            (Test::Contains(text), Value::Array(it)) => it.iter().any(|it| it == text),
            (Test::Contains(text), Value::Object(it)) => it.contains_key(text),
            (Test::IsEmpty, Value::String(it)) => it.is_empty(),
            (Test::IsEmpty, Value::Array(it)) => it.is_empty(),
            (Test::IsEmpty, Value::Object(it)) => it.is_empty(),
            (test, Value::Null) => matches!(test, Test::IsEmpty),
            _ => return None,
        })
    }
}

/// The remaining input.
struct Parser<'a>(&'a str);

fn is_word(it: char) -> bool {
    it.is_ascii_alphanumeric() || matches!(it, '_' | '-' | '/')
}

impl Parser<'_> {
    fn expected(&self, what: &str) -> String {
        format!("expected {what} at `{}`", self.0.trim())
    }

    /// Consumes a keyword or a sign if it is next.
    fn take(&mut self, token: &str) -> bool {
        let rest = self.0.trim_start().strip_prefix(token);
        let rest = rest.filter(|rest| !(token.ends_with(is_word) && rest.starts_with(is_word)));
        rest.map(|rest| self.0 = rest).is_some()
    }

    fn require(&mut self, token: &str) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("`{token}`"))) }
    }

    fn list(
        &mut self,
        separator: &str,
        element: impl Fn(&mut Self) -> Parsed<Expression>,
    ) -> Parsed<Vec<Expression>> {
        let mut all = vec![element(self)?];
        while self.take(separator) {
            all.push(element(self)?);
        }
        Ok(all)
    }

    fn any(&mut self, depth: usize) -> Parsed<Expression> {
        self.list("or", |it| it.list("and", |it| it.term(depth)).map(Expression::All))
            .map(Expression::Any)
    }

    fn term(&mut self, depth: usize) -> Parsed<Expression> {
        if depth > DEPTH_MAX {
            Err(format!("the expression is nested more than {DEPTH_MAX} levels deep"))
        } else if self.take("not") {
            Ok(Expression::Not(self.term(depth + 1)?.into()))
        } else if self.take("(") {
            let inner = self.any(depth + 1)?;
            self.require(")").map(|()| inner)
        } else {
            self.comparison().map(Expression::Comparison)
        }
    }

    fn comparison(&mut self) -> Parsed<Comparison> {
        let mut selector = self.operand()?;
        let mut is_negated = self.take("!=");
        let test = if is_negated || self.take("==") {
            Test::Equals(self.operand()?.join("."))
        } else {
            let tests_length = self.take("is");
            is_negated = self.take("not");
            if tests_length {
                self.require("empty").map(|()| Test::IsEmpty)?
            } else if self.take("contains") {
                Test::Contains(self.operand()?.join("."))
            } else if self.take("in") {
                Test::Contains(std::mem::replace(&mut selector, self.operand()?).join("."))
            } else {
                return Err(self.expected("`==`, `!=`, `in`, `contains` or `is empty`"));
            }
        };
        Ok(Comparison { selector, test, is_negated })
    }

    /// Parses a selector, or a value, which has the same syntax.
    fn operand(&mut self) -> Parsed<Vec<String>> {
        let mut parts = vec![self.text()?];
        loop {
            if self.take(".") {
                parts.push(self.text()?);
            } else if self.take("[") {
                parts.push(self.text()?);
                self.require("]")?;
            } else {
                return Ok(parts);
            }
        }
    }

    /// Parses a word or a string.
    fn text(&mut self) -> Parsed<String> {
        let rest = self.0.trim_start();
        let parsed = if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
            strings.next().and_then(Result::ok).map(|text| (text, &rest[strings.byte_offset()..]))
        } else {
            let word = Some(rest.split_at(rest.find(|it| !is_word(it)).unwrap_or(rest.len())));
            let raw = rest.strip_prefix('`').and_then(|rest| rest.split_once('`'));
            raw.or(word.filter(|(word, _)| !word.is_empty()))
                .map(|(text, rest)| (text.to_owned(), rest))
        };
        let text;
        (text, self.0) = parsed.ok_or_else(|| self.expected("a selector or a value"))?;
        Ok(text)
    }
}
