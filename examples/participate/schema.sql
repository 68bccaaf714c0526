CREATE EXTENSION IF NOT EXISTS postgis;

CREATE TABLE districts (
    id integer PRIMARY KEY,
    name text NOT NULL,
    area geometry(Polygon, 4326) NOT NULL
);

CREATE TABLE ideas (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    district_id integer NOT NULL REFERENCES districts,
    place geometry(Point, 4326) NOT NULL,
    theme text NOT NULL,
    text text NOT NULL,
    full_name text NOT NULL,
    email text NOT NULL,
    created timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON ideas USING gist ((place::geography));

INSERT INTO districts VALUES
    (1, 'Mill Quarter', 'SRID=4326;POLYGON((-8.478 40.580, -8.474 40.594, -8.456 40.599, -8.453 40.589, -8.457 40.579, -8.478 40.580))'),
    (2, 'Old Town', 'SRID=4326;POLYGON((-8.456 40.599, -8.434 40.597, -8.432 40.582, -8.457 40.579, -8.453 40.589, -8.456 40.599))'),
    (3, 'Pine Hill', 'SRID=4326;POLYGON((-8.434 40.597, -8.417 40.593, -8.412 40.579, -8.432 40.582, -8.434 40.597))'),
    (4, 'Meadows', 'SRID=4326;POLYGON((-8.478 40.580, -8.457 40.579, -8.446 40.58032, -8.444 40.561, -8.470 40.565, -8.478 40.580))'),
    (5, 'Station', 'SRID=4326;POLYGON((-8.446 40.58032, -8.432 40.582, -8.412 40.579, -8.420 40.566, -8.444 40.561, -8.446 40.58032))');

INSERT INTO ideas (district_id, place, theme, text, full_name, email) VALUES
    (1, 'SRID=4326;POINT(-8.468 40.592)', 'Culture', 'Open the old mill for exhibitions.', 'Resident 1', 'resident1@example.org'),
    (2, 'SRID=4326;POINT(-8.446 40.594)', 'Green spaces', 'Trees and benches on the market square.', 'Resident 2', 'resident2@example.org'),
    (2, 'SRID=4326;POINT(-8.442 40.593)', 'Mobility', 'A safer crossing in front of the school.', 'Resident 3', 'resident3@example.org'),
    (3, 'SRID=4326;POINT(-8.423 40.584)', 'Lighting', 'Lamps along the footpath to the river.', 'Resident 4', 'resident4@example.org'),
    (4, 'SRID=4326;POINT(-8.455 40.568)', 'Green spaces', 'Allotments on the unused field.', 'Resident 5', 'resident5@example.org'),
    (5, 'SRID=4326;POINT(-8.428 40.576)', 'Mobility', 'Covered bicycle racks at the station.', 'Resident 6', 'resident6@example.org');
