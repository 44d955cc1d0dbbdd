"""Random expressions in PostgreSQL's dialect, whether or not Sprawl supports them.

In a form, `{int}` is an expression of that kind, `{INT}` a literal, and `{a|b}` a choice.
"""

import random
import re

# The columns of each kind.
Scope = dict[str, list[str]]

LITERALS = {
    "INT": "0|1|2|3|5|10",
    "COUNT": "1|2|3|4|7",
    "DECIMAL": "0.1|0.5|1.19|2.50|19.99|100|0.075",
    "FLOAT": "0.5|2|10.25|1e2",
    "TEXT": "'paid'|'new'|'Ada'|''|'O''Neil'|'é'|'a'|'10'",
    "DATE": "'2024-02-29'|'2024-03-01'|'2024-01-31'|'2023-12-31'",
    "TIME": "'2024-03-01'|'2024-02-29 12:00:00'|'2024-03-10T07:00:00Z'|'2024-03-01 01:30:00+02'",
    "SPAN": "'1 day'|'90 minutes'|'2 hours'|'7 days'|'30' SECOND|'1 day 12 hours'",
    "ZONE": "'UTC'|'America/New_York'|'Europe/Berlin'|'Asia/Kolkata'",
    "IS": "=|<>|<|<=|>|>=|!=",
}
FORMS = {
    "int": [
        "{int} {+|-} {int}",
        "{int} {*|/|%} {COUNT}",
        "{int} + {int} * {COUNT} - 1",
        "{int} / NULLIF({int}, 0)",
        "-{int}",
        "ABS({int})",
        "MOD({int}, {COUNT})",
        "{LENGTH|char_length|octet_length}({text})",
        "POSITION({TEXT} IN {text})",
        "strpos({text}, '@')",
        "CAST({decimal} * 100 AS BIGINT)",
        "{decimal}::bigint",
        "{float}::bigint",
        "{bool}::int",
        "{date} - {date}",
        "({json}->>'level')::int",
        "jsonb_array_length({json}->'tags')",
        "CASE {text} WHEN 'paid' THEN 1 WHEN 'new' THEN 2 ELSE 0 END",
        "COALESCE({int}, 0)",
    ],
    "decimal": [
        "{decimal} {+|-|*} {decimal}",
        "{decimal} {+|-|*} {DECIMAL}",
        "{decimal} * {int}",
        "{decimal} / {COUNT}",
        "{int} / 100.0",
        "{decimal} % {COUNT}",
        "ROUND({decimal} / NULLIF({int}, 0), 2)",
        "ROUND({decimal}, {0|1|2|-1})",
        "{ROUND|FLOOR|CEIL|ABS|SIGN|TRUNC}({decimal})",
        "trunc({decimal}, 1)",
        "CAST({decimal} AS {DECIMAL(20,1)|NUMERIC(24,4)})",
        "{int}::numeric",
        "round({float}::numeric, 2)",
        "EXTRACT({YEAR|MONTH|DAY|HOUR|MINUTE|SECOND|DOW|WEEK|QUARTER} FROM {time})",
        "extract({year|month|day|doy|isodow} FROM {date})",
        "EXTRACT(EPOCH FROM {time} - {time})",
        "COALESCE({decimal}, 0)",
    ],
    "float": [
        "{float} {+|-|*} {float}",
        "{float} {*|/} {FLOAT}",
        "{float} * {int}",
        "{float} + {decimal}",
        "{int}::float / {COUNT}",
        "CAST({decimal} AS DOUBLE PRECISION)",
        "{ROUND|FLOOR|CEIL|ABS}({float})",
        "SQRT(ABS({float}))",
        "{LN|LOG}(ABS({float}) + 1)",
        "POWER({float}, 2)",
        "date_part({'hour'|'dow'|'month'}, {time})",
    ],
    "text": [
        "{LOWER|UPPER}({text})",
        "{TRIM|ltrim|rtrim|reverse|initcap|md5}({text})",
        "{text} || ' ' || {text}",
        "'#' || {int}",
        "CONCAT({text}, '-', {decimal})",
        "concat_ws(', ', {text}, {text}, {int})",
        "SUBSTRING({text} FROM {INT} FOR {COUNT})",
        "substr({text}, {1|2|0|-1|4})",
        "{LEFT|RIGHT}({text}, {1|3|-2})",
        "REPLACE({text}, {TEXT}, '_')",
        "split_part({text}, {'@'|' '|'.'}, {1|2})",
        "{LPAD|RPAD}({int}::text, 5, '0')",
        "TRIM({BOTH|LEADING|TRAILING} 'a' FROM {text})",
        r"regexp_replace({text}, {'[aeiou]'|'\s+'|'[^0-9]'}, '*'{|, 'g'|, 'gi'})",
        r"regexp_replace({text}, '^(.).*@', '\1***@')",
        "substring({text} FROM {'@(.*)$'|'[0-9]+'})",
        "CAST({decimal} AS TEXT)",
        "{date}::text",
        "{time}::text",
        "{bool}::text",
        "{text}::varchar(3)",
        "to_char({time}, {'YYYY-MM'|'YYYY-MM-DD'|'HH24:MI:SS'})",
        "{json}->>{'vip'|'level'|'missing'}",
        "{json}->'address'->>'city'",
        "{json}->'tags'->>0",
        "({json} || jsonb_build_object('level', {int}))->>{'vip'|'level'}",
        "(({json}->'tags') || '[7]')->>-1",
        "array_to_string(ARRAY[{text}, {text}], '/')",
        "COALESCE({text}, 'unknown')",
        "NULLIF({text}, '')",
        "CASE WHEN {decimal} > 100 THEN 'high' WHEN {bool} THEN 'mid' ELSE 'low' END",
    ],
    "bool": [
        "{int} {IS} {INT}",
        "{int} {IS} '{INT}'",
        "{int} {IS} {decimal}",
        "{id} {IS} 9007199254740993",
        "{decimal} {IS} {DECIMAL}",
        "{float} {IS} {FLOAT}",
        "{text} {IS} {TEXT}",
        "{text} {IS} {text}",
        "{date} {IS} {|DATE }{DATE}",
        "{time} {IS} {||TIMESTAMP |TIMESTAMPTZ }{TIME}",
        "{time} {IS} {time}",
        "{time} {IS} {date}",
        "{time} - {time} > INTERVAL {SPAN}",
        "{int} {|NOT }IN (1, 2, {INT}{|||, NULL})",
        "{text} {|NOT }IN ({TEXT}, {TEXT})",
        "{decimal} {|NOT }BETWEEN {DECIMAL} AND 200",
        "{date} BETWEEN {DATE} AND '2024-03-31'",
        r"{text} {LIKE|NOT LIKE|ILIKE} {'a%'|'%.com'|'_a%'|'%\_%'|'%É%'}",
        r"{text} {~|~*|!~} {'^a'|'[0-9]+'|'\.com$'|'^\w+$'}",
        "starts_with({text}, {TEXT})",
        "{text} IS {|NOT }NULL",
        "{decimal} IS {|NOT }NULL",
        "{int} IS {|NOT }DISTINCT FROM {int}",
        "{bool} IS {TRUE|NOT TRUE|FALSE}",
        "{bool} = {true|false|'t'}",
        "{bool} {AND|OR} {bool}",
        "{bool} OR NOT {bool} AND {bool}",
        "NOT {bool}",
        "{int} {IS} {ANY|ALL}(ARRAY[1, {int}])",
        "{text} = ANY(ARRAY[{TEXT}, {TEXT}])",
        "{json} @> jsonb_build_object('level', {INT})",
        "{json}->>'vip' = 'true'",
        "({json}->>'vip')::boolean",
    ],
    "date": [
        "{date} {+|-} {COUNT}",
        "{time}::date",
        "CAST({time} AT TIME ZONE {ZONE} AS DATE)",
        "DATE({time})",
        "date_trunc('month', {date})::date",
        "COALESCE({date}, {DATE})",
    ],
    "time": [
        "{time} {+|-} INTERVAL {SPAN}",
        "{time} {+|-} INTERVAL {'1 month'|'1 year'}",
        "{date} + INTERVAL {SPAN}",
        "DATE_TRUNC({'day'|'hour'|'minute'|'week'|'month'|'year'}, {time})",
        "{time} AT TIME ZONE {ZONE}",
        "{date}::timestamp",
        "date_bin(INTERVAL {SPAN}, {time}, '2024-03-01 00:10')",
        "to_timestamp(1700000000 + {int})",
    ],
}
# `T` is any one kind.
GENERIC_FORMS = [
    "{COALESCE|NULLIF|GREATEST|LEAST}({T}, {T})",
    "CASE WHEN {bool} THEN {T} ELSE {T} END",
    "CASE WHEN {bool} THEN {T} END",
]
AGGREGATES = [
    *[("int", "COUNT(*)"), ("decimal", "SUM({decimal})")] * 4,
    *[(kind, f"{{MIN|MAX}}({{{kind}}})") for kind in ("decimal", "float", "text", "date", "time")],
    ("int", "COUNT({text})"),
    ("int", "COUNT(DISTINCT {text})"),
    ("int", "COUNT(DISTINCT {decimal})"),
    ("int", "count(distinct {id})"),
    ("int", "COUNT(*) FILTER (WHERE {bool})"),
    ("int", "SUM(CASE WHEN {bool} THEN 1 ELSE 0 END)"),
    ("int", "MAX({int}) - MIN({int})"),
    ("decimal", "{SUM|AVG}({int})"),
    ("decimal", "AVG({decimal})"),
    ("decimal", "ROUND(AVG({decimal}), 2)"),
    ("decimal", "COALESCE(SUM({decimal}) FILTER (WHERE {bool}), 0)"),
    ("decimal", "ROUND(100.0 * COUNT({int}) / NULLIF(COUNT(*), 0), 1)"),
    ("float", "{SUM|AVG}({float})"),
    ("bool", "{bool_or|bool_and}({bool})"),
    ("decimal", "ROUND({stddev|stddev_pop|variance|var_pop}({decimal}), 2)"),
    ("text", "string_agg(DISTINCT {text}, ', ')"),
    ("int", "cardinality(array_agg({int}))"),
]
# PostgreSQL rejects these, at least for some rows.
MISTAKES = [
    "{int} / {int}",
    "{decimal} / {int}",
    "{text}::int",
    "{id} * {id}",
    "{int} * 1000000000",
    "{decimal}::numeric(3,2)",
    "({text} = {int})::int",
    "({date} > 'soon')::int",
    "{int} + misspelled",
]
KINDS = [*FORMS, "int", "decimal", "text"]
HOLE = re.compile(r"\{([^{}]*)\}")
# The columns that stand in for a kind that a scope lacks.
CONSTANTS = {
    "int": "7",
    "decimal": "2.25",
    "float": "CAST(1.5 AS FLOAT)",
    "text": "CAST('Ada' AS TEXT)",
    "bool": "TRUE",
    "date": "CAST('2024-03-05' AS DATE)",
    "time": "CAST('2024-03-05 08:00:00' AS TIMESTAMP)",
}


class Expressions:
    """Builds expressions over a scope. `parts` collects them, to explain a difference."""

    def __init__(self, rng: random.Random, scope: Scope) -> None:
        self.rng = rng
        self.scope = scope
        self.parts: list[tuple[str, str]] = []

    def column(self, kind: str) -> str:
        if kind not in self.scope:
            return CONSTANTS[kind]
        name = self.rng.choice(self.scope[kind])
        return name.upper() if self.rng.random() < 0.03 else name

    def of(self, kind: str, depth: int = 2) -> str:
        forms = [form for form in FORMS.get(kind, []) if self.can_fill(form)]
        if not forms or self.rng.random() >= (0, 0.35, 0.8)[depth]:
            return self.column(kind)
        form = self.rng.choice(GENERIC_FORMS if self.rng.random() < 0.1 else forms)
        text = self.fill(form.replace("{T}", f"{{{kind}}}"), depth - 1)
        self.parts.append((kind, text))
        return text

    def any_kind(self, *excluded: str) -> str:
        kinds = [kind for kind in KINDS if kind in self.scope and kind not in excluded]
        return self.rng.choice(kinds or ["int"])

    def aggregate(self) -> tuple[str, str]:
        kind, form = self.rng.choice([one for one in AGGREGATES if self.can_fill(one[1])])
        return kind, self.fill(form, 1)

    def can_fill(self, form: str) -> bool:
        return all(h in self.scope or not (h.isalpha() and h.islower()) for h in HOLE.findall(form))

    def fill(self, form: str, depth: int = 0) -> str:
        def replace(hole: re.Match[str]) -> str:
            if "|" in (choices := LITERALS.get(hole[1], hole[1])):
                return self.rng.choice(choices.split("|"))
            text = self.of(hole[1], depth)
            return text if re.fullmatch(r"[\w.]+(\([^()]*\))?", text) else f"({text})"

        return HOLE.sub(replace, form)
