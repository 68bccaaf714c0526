-- Values that must survive an export and an import unchanged.
SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone = '+00:00';

CREATE TABLE `v_odd `` FROM ``é` (
    `a``, ``b` float, `FROM` float ZEROFILL, fixed float(12,4), hidden float INVISIBLE, twice float AS (fixed * 2) STORED);
INSERT INTO `v_odd `` FROM ``é` (`a``, ``b`, `FROM`, fixed, hidden) VALUES
    (1.2345678, 16777215, 1234567.891, 0.1), (3.4028234663852886e38, 1e-45, -0.0001, NULL), (-1e-60, 0, 0, 7.0000005);
CREATE TABLE v_numbers (f float, g float(30,10), d double, e double(40,25));
INSERT INTO v_numbers VALUES (0, 0, 1.7976931348623157e308, 0), (0, 0, 4.9e-324, 0);
INSERT INTO v_numbers SELECT SIN(seq) * POW(10, seq % 76 - 38), SIN(seq) * POW(10, seq % 20), SIN(seq) * POW(10, seq % 600 - 300),
    SIN(seq) / POW(10, seq % 20) FROM (SELECT CAST(seq AS SIGNED) AS seq FROM seq_1_to_3000) series;
CREATE TABLE v_history (f float) WITH SYSTEM VERSIONING;
INSERT INTO v_history VALUES (1.2345678);
UPDATE v_history SET f = f * 3;
CREATE TABLE v_triggered (f float);
INSERT INTO v_triggered VALUES (1.2345678);
CREATE TRIGGER v_increment BEFORE INSERT ON v_triggered FOR EACH ROW SET NEW.f = NEW.f + 1;

CREATE TABLE v_types (a bit(1), b bit(64), c inet6, d uuid, e json, f enum('a', 'b'), g set('x', 'y'), h blob COMPRESSED);
INSERT INTO v_types VALUES (0, ~0, '::ffff:1.2.3.4', '123e4567-e89b-12d3-a456-426655440000', '{"a":  "\\u00e9"}', 'none', 'x,y', REPEAT(0xff, 500));
CREATE TABLE v_places (g geometry);
INSERT INTO v_places VALUES (ST_GeomFromText('LINESTRING(0.1 0.2, 1e300 3)', 4326)), (NULL);
ALTER TABLE v_places ADD unset point NOT NULL;
-- In Lisbon, the two timestamps are the same local time.
CREATE TABLE v_times (d date, t timestamp(6) NULL, y year, short year(2), h time(6));
INSERT INTO v_times VALUES (0, 0, 0, 2000, '-838:59:59.999999'), ('2020-00-00', '2025-10-26 00:30:00', 2155, 1901, 0),
    ('2021-02-31', '2025-10-26 01:30:00', 1901, 2155, 0);

CREATE TABLE v_latin1 (a text CHARSET latin1);
INSERT INTO v_latin1 SELECT UNHEX(GROUP_CONCAT(LPAD(HEX(seq), 2, '0') SEPARATOR '')) FROM seq_0_to_255;
CREATE TABLE v_bytes (a text CHARSET cp1250, b varchar(256) CHARSET greek, c char(3) CHARSET ascii, d text CHARSET cp932, e text CHARSET utf16);
INSERT INTO v_bytes SELECT BINARY a, BINARY a, 0xe9, 0xed40, '😀' FROM v_latin1;
INSERT INTO v_bytes VALUES ('', '', '', '', NULL);

-- SHOW CREATE TABLE prints other defaults and members than these. The collation takes all emoji for the same one.
CREATE TABLE v_defaults (
    a varchar(9) NOT NULL DEFAULT 'x😀?', b float NOT NULL DEFAULT 16777215, c float ZEROFILL INVISIBLE DEFAULT 1.2345678e-9,
    d year(2) DEFAULT 1901, e char(2) CHARSET cp1250 DEFAULT 0x81, f binary(3) DEFAULT 0xff, g char(1) CHARSET utf16 DEFAULT '😀',
    `h,`` DEFAULT` enum('(', '😀', 'why?') DEFAULT '😀', i set('a', '😀') DEFAULT 'a,😀', j text DEFAULT '😀', k float DEFAULT (b / 3));
CREATE TABLE v_members (a enum('', 'x'), b set('', 'x'), c enum('😀', '😁'), d enum('a', 'A'), e enum('a', 0xff) CHARSET binary);
INSERT INTO v_members VALUES (1, 1, 1, 1, 1), (2, 3, 2, 2, 2), (0, 0, NULL, NULL, NULL);
CREATE TABLE v_unknowable (flags set('', 'x') DEFAULT 'x');
CREATE TABLE v_lone (n int);
INSERT INTO v_lone VALUES (1);
ALTER TABLE v_lone ADD unset point NOT NULL;

CREATE SEQUENCE v_sequence START 5 INCREMENT 3;
CREATE TABLE v_numbered (n int DEFAULT NEXTVAL(v_sequence));
INSERT INTO v_numbered VALUES ();
CREATE TABLE v_zero (id int AUTO_INCREMENT PRIMARY KEY);
INSERT INTO v_zero VALUES (0), (5);
CREATE TABLE v_unchecked (n int CHECK (n > 0));
SET check_constraint_checks = 0;
INSERT INTO v_unchecked VALUES (-1);
