package receipt

import "testing"

func TestStatementsThatMayCommitOnMySQL(t *testing.T) {
	for query, want := range map[string]bool{
		"INSERT INTO t VALUES ('; COMMIT')": false, "(SELECT 1) -- COMMIT": false, "UPDATE t SET password = ?, a = 1;": false,
		"ROLLBACK TO SAVEPOINT a": false, "SET innodb_lock_wait_timeout = 0": false,
		"SELECT 1; COMMIT": true, "/*! COMMIT */": true, "CALL p()": true, "TRUNCATE t": true, "LOCK TABLES t WRITE": true,
		"EXECUTE IMMEDIATE 'COMMIT'": true, "SET @a = 1, @@AUTOCOMMIT = 1": true, "SET `autocommit` = 1": true,
		"SET STATEMENT max_statement_time = 1 FOR DROP TABLE t": true,
	} {
		if mayCommitOnMySQL(query) != want {
			t.Errorf("%s: want %v", query, want)
		}
	}
}
