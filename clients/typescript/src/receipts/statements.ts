// Recognizes the SQL with which a handler would leave its transaction by mistake. It does not see into stored procedures.
import type { Dialect } from './table.js';

const QUOTED_OR_COMMENT = {
  postgres: /\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(\$(?:[a-z_]\w*)?\$).*?\1|--[^\n]*|\/\*.*?\*\//gis,
  mysql: /'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`|(?:--\s|#)[^\n]*|\/\*M?!\d*|\/\*.*?\*\//gs,
};
const BOUNDARY = /^(begin|commit|end|abort|(start|prepare)\s+transaction|rollback(?!(\s+\w+)?\s+to\b))\b/i;
const MYSQL_IMPLICIT_COMMIT =
  /^((create|drop)(?!\s+temporary)|alter|truncate|rename|lock|grant|revoke|analyze|optimize)\b/i;
/** The rule of conformance/receipts/README.md: a statement writes unless it is known not to. */
const READ =
  /^[^a-z]*($|(select|with|values|table|show|explain|describe|desc|analyze|vacuum|pragma|use|set|reset|discard|begin|start|commit|end|rollback|abort|savepoint|release|lock|unlock|declare|fetch|move|close|prepare|deallocate|listen|unlisten|notify)(?![a-z]))/i;
const WRITE_IN_READ =
  /\binto\s+[^@\s]|[()]\s*(update|delete)\s|^(explain|analyze|set\s+statement)\b.*\b(insert|update|delete|execute)\b/is;

function statements(sql: string, dialect: Dialect): string[] {
  return sql
    .replace(QUOTED_OR_COMMENT[dialect], ' ')
    .split(';')
    .map((statement) => statement.trim());
}

export function beginsOrEnds(sql: string, dialect: Dialect): boolean {
  return statements(sql, dialect).some(
    (one) => BOUNDARY.test(one) || (dialect === 'mysql' && MYSQL_IMPLICIT_COMMIT.test(one)),
  );
}

export function writes(sql: string, dialect: Dialect): boolean {
  return statements(sql, dialect).some((one) => !READ.test(one) || WRITE_IN_READ.test(one));
}
