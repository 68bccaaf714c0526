CREATE EXTENSION IF NOT EXISTS postgis;

CREATE TABLE zones (code text PRIMARY KEY, name text NOT NULL, floors integer NOT NULL, colour text NOT NULL);
INSERT INTO zones VALUES
    ('C', 'Historic centre', 3, '#e3a587'),
    ('R', 'Residential', 5, '#f3d9a4'),
    ('G', 'Green space', 0, '#b5d6a0'),
    ('P', 'Public facilities', 4, '#a9c8e8'),
    ('I', 'Industry', 2, '#c9bfd9');

CREATE TABLE parcels (id integer PRIMARY KEY, zone text NOT NULL REFERENCES zones, area geometry(Polygon, 25830) NOT NULL);
CREATE INDEX ON parcels USING gist (area);

-- An invented town: blocks of four parcels between streets, slightly rotated.
INSERT INTO parcels
SELECT y * 10 + x + 1,
       CASE WHEN x >= 8 AND y < 4 THEN 'I'
            WHEN x BETWEEN 4 AND 5 AND y BETWEEN 2 AND 5 THEN 'C'
            WHEN (x / 2, y / 2) IN ((0, 3), (3, 2), (1, 0)) THEN 'G'
            WHEN (x * 3 + y * 5) % 11 = 0 THEN 'P'
            ELSE 'R' END,
       ST_Rotate(ST_MakeEnvelope(west, south, west + 56, south + 50, 25830), radians(4), 350, 260)
FROM generate_series(0, 9) AS x, generate_series(0, 7) AS y,
     LATERAL (SELECT 38 + x * 56 + x / 2 * 16 AS west, 36 + y * 50 + y / 2 * 16 AS south) AS corner;

CREATE TABLE comments (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    parcel_id integer NOT NULL REFERENCES parcels,
    text text NOT NULL,
    created timestamptz NOT NULL DEFAULT now()
);
INSERT INTO comments (parcel_id, text) VALUES (45, 'Please keep the passage to the square open.');
