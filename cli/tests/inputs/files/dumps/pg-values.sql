-- Values that must survive an export and an import unchanged.
SET client_encoding = 'UTF8';
CREATE TYPE mood AS ENUM ('😀', '');
CREATE TABLE v_types (
    id int GENERATED ALWAYS AS IDENTITY, f real, d float8, n numeric, b varbit, t timestamptz, i interval, m mood, y bytea, x text,
    j json, a int[], z xml, twice float8 GENERATED ALWAYS AS (f * 2::float8) STORED);
INSERT INTO v_types (f, d, n, b, t, i, m, y, x, j, a, z) VALUES
    (1.2345678, '-0', 'NaN', '101', '2025-10-26 01:30+01', '-1 year 2 days -3 s', '😀', '\x005c2e', E'\\.\n\\.\r', '{"a": 1,  "a": 2}', '[0:1]={1,NULL}', 'a<b/>'),
    ('-Infinity', 5e-324, 1e-400, '', '2025-10-26 01:30+00', '0', '', '', '', 'null', '{}', NULL);
CREATE TABLE "v_odd "" \ é" (x text);
INSERT INTO "v_odd "" \ é" VALUES ('\.'), (''), (NULL);
SELECT lo_from_bytea(9, decode(repeat('00ff5c27', 50000), 'hex')), lo_create(10);
