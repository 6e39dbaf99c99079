//! Parses the part of bash's grammar that environment files use. All other text is an error.

/// Commands and expansions may be nested this deep. Deeper text is an error.
pub(super) const DEPTH_MAX: usize = 32;

/// Reserved words that end a list of commands.
const CLOSERS: [&str; 8] = ["then", "elif", "else", "fi", "do", "done", "esac", "}"];
/// Longest first.
const REDIRECTIONS: [&str; 11] = ["&>>", "<<<", "<<-", "&>", ">>", ">&", "<&", ">|", "<<", ">", "<"];
const UNSUPPORTED: &str = "unsupported syntax";

pub(super) type Word = Vec<Part>;

#[derive(Clone, Debug)]
pub(super) enum Part {
    Unquoted(String),
    Quoted(String),
    Variable {
        name: String,
        modifier: Option<Modifier>,
        is_quoted: bool,
    },
    /// Any other expansion that sets no variable, such as `$(…)`.
    Opaque,
}

/// The end of `${NAME:-word}`.
#[derive(Clone, Debug)]
pub(super) struct Modifier {
    pub has_colon: bool,
    /// `-`, `+`, `=` or `?`.
    pub operator: char,
    pub word: Word,
}

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub line: u32,
    /// It runs only if the previous statement has succeeded (`&&`) or failed (`||`).
    pub only_after: Option<bool>,
    /// It has a redirection that can fail, or change a file.
    pub opens_file: bool,
    pub construct: Construct,
}

#[derive(Clone, Debug)]
pub(super) enum Construct {
    Simple(Vec<Word>),
    /// `[[ … ]]`
    Test(Vec<Word>),
    Not(Vec<Statement>),
    Group(Vec<Statement>),
    If {
        condition: Vec<Statement>,
        then: Vec<Statement>,
        otherwise: Vec<Statement>,
    },
    /// A loop with its variable, or a `case`: any of the statements may run.
    Branches {
        variable: Option<String>,
        words: Vec<Word>,
        body: Vec<Statement>,
    },
    Function(String, Vec<Statement>),
    /// Parentheses, a pipeline or a background job. They set no variable.
    Subshell,
}

/// An error has the line of the statement, and the reason.
pub(super) fn parse(text: &str) -> Result<Vec<Statement>, (u32, &'static str)> {
    let mut parser = ShellParser { rest: text, line: 1, statement_line: 1, depth: 0, here_documents: Vec::new() };
    match parser.list() {
        Ok(list) if parser.peek().is_none() => Ok(list),
        Ok(_) => Err((parser.line, UNSUPPORTED)),
        Err(why) => Err((parser.statement_line, why)),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit()) && text.chars().all(is_name_char)
}

/// The text of a word without quotes and expansions.
pub(super) fn literal(word: &[Part]) -> Option<&str> {
    if let [Part::Unquoted(text)] = word { Some(text) } else { None }
}

pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn ends_word(c: char) -> bool {
    " \t\n;&|()<>".contains(c)
}

type Parsed<T> = Result<T, &'static str>;

#[derive(Clone)]
struct ShellParser<'a> {
    rest: &'a str,
    line: u32,
    statement_line: u32,
    depth: usize,
    /// Delimiters of the here-documents that follow this line, and whether tabs may precede each.
    here_documents: Vec<(String, bool)>,
}

impl ShellParser<'_> {
    fn list(&mut self) -> Parsed<Vec<Statement>> {
        let mut list = Vec::new();
        loop {
            self.skip_lines()?;
            let is_closed = CLOSERS.iter().any(|closer| self.clone().keyword(closer));
            if is_closed || matches!(self.peek(), None | Some(')' | ';')) {
                return Ok(list);
            }
            let mut chain = vec![self.pipeline()?];
            while let Some(operator) = ["&&", "||"].into_iter().find(|operator| self.operator(operator)) {
                self.skip_lines()?;
                chain.push(Statement { only_after: Some(operator == "&&"), ..self.pipeline()? });
            }
            if self.operator("&") {
                chain.truncate(1);
                chain[0].construct = Construct::Subshell;
            } else if !self.rest.starts_with(";;") && !self.operator(";") && self.peek() != Some('\n') {
                return Ok([list, chain].concat());
            }
            list.append(&mut chain);
        }
    }

    fn list_until(&mut self, closer: &str) -> Parsed<Vec<Statement>> {
        let list = self.list()?;
        let is_closed = if closer == ")" { self.operator(")") } else { self.keyword(closer) };
        if is_closed && !list.is_empty() { Ok(list) } else { Err("an incomplete command") }
    }

    fn pipeline(&mut self) -> Parsed<Statement> {
        let is_negated = self.keyword("!");
        let mut first = self.nested(Self::statement)?;
        while !self.clone().operator("||") && self.operator("|") {
            self.skip_lines()?;
            self.nested(Self::statement)?;
            first.construct = Construct::Subshell;
        }
        Ok(if is_negated { Statement { construct: Construct::Not(vec![first.clone()]), ..first } } else { first })
    }

    fn statement(&mut self) -> Parsed<Statement> {
        self.skip_blanks();
        let line = self.line;
        let outer = std::mem::replace(&mut self.statement_line, line);
        let compound = self.compound()?;
        let mut words = Vec::new();
        let mut opens_file = false;
        loop {
            if let Some(opens) = self.redirection()? {
                opens_file |= opens;
            } else if compound.is_none() && self.is_at_word() {
                words.push(self.word()?);
            } else {
                break;
            }
        }
        let construct = match (compound, &words[..]) {
            (Some(compound), _) => compound,
            (None, []) if !opens_file => return Err(UNSUPPORTED),
            (None, [name]) if self.peek() == Some('(') => self.function(name)?,
            (None, _) => Construct::Simple(words),
        };
        self.statement_line = outer;
        Ok(Statement { line, only_after: None, opens_file, construct })
    }

    fn compound(&mut self) -> Parsed<Option<Construct>> {
        if self.operator("((") || CLOSERS.iter().any(|closer| self.keyword(closer)) {
            return Err(UNSUPPORTED);
        }
        if self.operator("(") {
            return self.list_until(")").map(|_| Some(Construct::Subshell));
        }
        let openers = ["if", "{", "while", "until", "for", "case", "[[", "function"];
        let Some(opener) = openers.into_iter().find(|opener| self.keyword(opener)) else { return Ok(None) };
        Ok(Some(match opener {
            "if" => self.conditional()?,
            "{" => Construct::Group(self.list_until("}")?),
            "for" => self.for_loop()?,
            "case" => self.case()?,
            "[[" => self.test()?,
            "function" => self.word().and_then(|name| self.function(&name))?,
            _ => {
                let body = [self.list_until("do")?, self.list_until("done")?].concat();
                Construct::Branches { variable: None, words: Vec::new(), body }
            }
        }))
    }

    fn conditional(&mut self) -> Parsed<Construct> {
        let condition = self.list_until("then")?;
        let then = self.list()?;
        let line = self.line;
        let otherwise = match ["elif", "else", "fi"].into_iter().find(|next| !then.is_empty() && self.keyword(next)) {
            Some("elif") => {
                let construct = self.nested(Self::conditional)?;
                vec![Statement { line, only_after: None, opens_file: false, construct }]
            }
            Some("else") => self.list_until("fi")?,
            Some(_) => Vec::new(),
            None => return Err("an incomplete command"),
        };
        Ok(Construct::If { condition, then, otherwise })
    }

    fn for_loop(&mut self) -> Parsed<Construct> {
        let variable = Some(literal(&self.word()?).ok_or(UNSUPPORTED)?.to_owned());
        let mut words = Vec::new();
        while self.is_at_word() {
            words.push(self.word()?);
        }
        self.operator(";");
        self.expect("do")?;
        Ok(Construct::Branches { variable, words, body: self.list_until("done")? })
    }

    fn case(&mut self) -> Parsed<Construct> {
        let mut words = vec![self.word()?];
        let mut body = Vec::new();
        self.expect("in")?;
        while self.expect("esac").is_err() {
            self.operator("(");
            while !self.operator(")") {
                self.operator("|");
                words.push(self.word()?);
            }
            body.extend(self.list()?);
            self.operator(";;");
        }
        Ok(Construct::Branches { variable: None, words, body })
    }

    fn test(&mut self) -> Parsed<Construct> {
        let mut words = Vec::new();
        while self.expect("]]").is_err() {
            let is_operator = ["&&", "|", "(", ")", "<", ">"].iter().any(|operator| self.operator(operator));
            words.push(if is_operator { vec![Part::Opaque] } else { self.word()? });
        }
        Ok(Construct::Test(words))
    }

    fn function(&mut self, name: &[Part]) -> Parsed<Construct> {
        if self.operator("(") && !self.operator(")") {
            return Err(UNSUPPORTED);
        }
        self.expect("{")?;
        Ok(Construct::Function(literal(name).ok_or(UNSUPPORTED)?.to_owned(), self.list_until("}")?))
    }

    /// Reads a redirection, if one follows, and returns whether it opens a file.
    fn redirection(&mut self) -> Parsed<Option<bool>> {
        self.skip_blanks();
        let rest = self.rest.trim_start_matches(|c: char| c.is_ascii_digit());
        let Some(operator) = REDIRECTIONS.into_iter().find(|it| rest.starts_with(it)) else { return Ok(None) };
        self.rest = &rest[operator.len()..];
        let (target, source) = self.with_source(Self::word)?;
        if may_assign(&source) {
            return Err(UNSUPPORTED);
        }
        if matches!(operator, "<<" | "<<-") {
            self.here_documents.push((source.trim().replace(['"', '\'', '\\'], ""), operator == "<<-"));
        }
        let harmless: &[&str] = if operator == ">&" { &["1", "2"] } else { &["/dev/null"] };
        Ok(Some(literal(&target).is_none_or(|target| !harmless.contains(&target))))
    }

    fn word(&mut self) -> Parsed<Word> {
        if !self.is_at_word() {
            return Err(UNSUPPORTED);
        }
        let mut word = self.parts(false, ends_word)?;
        let is_array = literal(&word).is_some_and(|text| text.ends_with('=')) && self.eat("(");
        if is_array {
            while !self.skip_lines().map(|()| self.eat(")"))? {
                if may_assign(&self.nested(|parser| parser.with_source(Self::word))?.1) {
                    return Err(UNSUPPORTED);
                }
            }
            word.push(Part::Opaque);
        }
        Ok(word)
    }

    fn parts(&mut self, is_quoted: bool, is_end: fn(char) -> bool) -> Parsed<Word> {
        let mut word = Word::new();
        while let Some(c) = self.peek().filter(|c| !is_end(*c)) {
            self.take()?;
            let part = match c {
                '\\' => match self.take()? {
                    next if is_quoted && !"$`\"\\".contains(next) => Part::Quoted(format!("\\{next}")),
                    next => Part::Quoted(next.into()),
                },
                '$' => self.nested(|parser| parser.expansion(is_quoted))?,
                '`' => self.raw_until('`', true).map(|_| Part::Opaque)?,
                _ if is_quoted => Part::Quoted(c.into()),
                '\'' => Part::Quoted(self.raw_until('\'', false)?),
                '"' => {
                    word.extend(self.parts(true, |c| c == '"')?);
                    self.take()?;
                    Part::Quoted(String::new())
                }
                _ => Part::Unquoted(c.into()),
            };
            match (word.last_mut(), part) {
                (Some(Part::Quoted(text)), Part::Quoted(more)) | (Some(Part::Unquoted(text)), Part::Unquoted(more)) => {
                    text.push_str(&more);
                }
                (_, part) => word.push(part),
            }
        }
        Ok(word)
    }

    /// Reads what follows a `$`.
    fn expansion(&mut self, is_quoted: bool) -> Parsed<Part> {
        if self.eat("((") {
            return self.arithmetic();
        } else if self.eat("(") {
            return self.list_until(")").map(|_| Part::Opaque);
        } else if self.eat("{") {
            return self.braces(is_quoted);
        } else if !is_quoted && self.eat("'") {
            let text = self.raw_until('\'', true)?;
            return Ok(if text.contains('\\') { Part::Opaque } else { Part::Quoted(text) });
        }
        match self.peek() {
            Some('[') => Err(UNSUPPORTED),
            Some('"') if !is_quoted => Ok(Part::Opaque),
            Some('0'..='9' | '$' | '@' | '*' | '#' | '?' | '-' | '!') => self.take().map(|_| Part::Opaque),
            Some(c) if is_name_char(c) => Ok(Part::Variable { name: self.name()?, modifier: None, is_quoted }),
            _ => Ok(Part::Quoted("$".to_owned())),
        }
    }

    fn braces(&mut self, is_quoted: bool) -> Parsed<Part> {
        let name = self.name()?;
        if is_name(&name) && self.eat("}") {
            return Ok(Part::Variable { name, modifier: None, is_quoted });
        }
        let has_colon = self.eat(":");
        let operator = ['-', '+', '=', '?'].into_iter().find(|c| is_name(&name) && self.eat(&c.to_string()));
        let (mut word, source) = self.with_source(|parser| parser.parts(false, |c| c == '}'))?;
        self.take()?;
        let Some(operator) = operator else {
            let is_valid = has_colon || source.chars().next().map_or(!name.is_empty(), |c| "#%/^,[@*!".contains(c));
            return if is_valid && !source.contains('=') { Ok(Part::Opaque) } else { Err(UNSUPPORTED) };
        };
        // These characters have rules of their own here.
        if source.contains('~') || is_quoted && source.contains(['\'', '\\']) || source.contains(['<', '>']) {
            if may_assign(&source) {
                return Err(UNSUPPORTED);
            }
            word.push(Part::Opaque);
        }
        Ok(Part::Variable { name, modifier: Some(Modifier { has_colon, operator, word }), is_quoted })
    }

    fn arithmetic(&mut self) -> Parsed<Part> {
        let mut open = 0_u32;
        while open > 0 || !self.eat("))") {
            match self.take()? {
                '$' => drop(self.nested(|parser| parser.expansion(true))?),
                '(' => open += 1,
                ')' if open > 0 => open -= 1,
                c @ ('+' | '-') if self.peek() != Some(c) => {}
                c if is_name_char(c) || " */%<>?:".contains(c) => {}
                _ => return Err(UNSUPPORTED),
            }
        }
        Ok(Part::Opaque)
    }

    fn name(&mut self) -> Parsed<String> {
        let mut name = String::new();
        while self.peek().is_some_and(is_name_char) {
            name.push(self.take()?);
        }
        Ok(name)
    }

    fn raw_until(&mut self, end: char, has_escapes: bool) -> Parsed<String> {
        let mut text = String::new();
        loop {
            match self.take()? {
                c if c == end => return Ok(text),
                '\\' if has_escapes => text.extend(['\\', self.take()?]),
                c => text.push(c),
            }
        }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        self.depth += 1;
        let parsed = if self.depth > DEPTH_MAX { Err("too deep nesting") } else { read(self) };
        self.depth -= 1;
        parsed
    }

    fn with_source(&mut self, read: impl FnOnce(&mut Self) -> Parsed<Word>) -> Parsed<(Word, String)> {
        let before = self.rest;
        Ok((read(self)?, before[..before.len() - self.rest.len()].to_owned()))
    }

    fn expect(&mut self, keyword: &str) -> Parsed<()> {
        self.skip_lines()?;
        if self.keyword(keyword) { Ok(()) } else { Err(UNSUPPORTED) }
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let mut ahead = self.clone();
        ahead.operator(keyword) && ahead.peek().is_none_or(ends_word) && self.operator(keyword)
    }

    fn operator(&mut self, operator: &str) -> bool {
        self.skip_blanks();
        self.eat(operator)
    }

    fn is_at_word(&mut self) -> bool {
        self.skip_blanks();
        self.peek().is_some_and(|c| !ends_word(c))
    }

    fn skip_lines(&mut self) -> Parsed<()> {
        while self.operator("\n") {
            for (delimiter, has_tabs) in std::mem::take(&mut self.here_documents) {
                while self.raw_until('\n', false)?.trim_start_matches(|c| has_tabs && c == '\t') != delimiter {}
            }
        }
        Ok(())
    }

    /// Skips a comment too.
    fn skip_blanks(&mut self) {
        while self.eat(" ") || self.eat("\t") {}
        if self.peek() == Some('#') {
            self.rest = self.rest.trim_start_matches(|c| c != '\n');
        }
    }

    fn eat(&mut self, text: &str) -> bool {
        let before = (self.rest, self.line);
        let is_next = text.chars().all(|c| self.peek() == Some(c) && self.take().is_ok());
        if !is_next {
            (self.rest, self.line) = before;
        }
        is_next
    }

    /// The next character after any line continuations.
    fn peek(&mut self) -> Option<char> {
        while let Some(rest) = self.rest.strip_prefix("\\\n") {
            self.rest = rest;
            self.line += 1;
        }
        self.rest.chars().next()
    }

    fn take(&mut self) -> Parsed<char> {
        let c = self.rest.chars().next().ok_or("an unterminated quote or expansion")?;
        self.rest = &self.rest[c.len_utf8()..];
        self.line += u32::from(c == '\n');
        Ok(c)
    }
}

/// Whether text that is not evaluated has a `${NAME:=word}`.
fn may_assign(source: &str) -> bool {
    source.split("${").skip(1).any(|rest| rest.trim_start_matches(|c| is_name_char(c) || c == ':').starts_with('='))
}
