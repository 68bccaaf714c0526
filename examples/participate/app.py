"""Residents pin ideas to a map. PostGIS finds each idea's district, and draws the map."""

import os
from typing import Any

import psycopg
from flask import Flask, abort, jsonify, redirect, render_template, request
from psycopg.rows import DictRow, dict_row
from werkzeug.wrappers import Response

THEMES = ("Mobility", "Green spaces", "Lighting", "Culture")
# The map's top left corner in degrees, and its pixels per degree.
VIEW = {"west": -8.48, "north": 40.60, "scale_x": 10_000.0, "scale_y": 13_000.0}

DISTRICTS = """
    SELECT name, ST_AsSVG(drawn, 0, 1) AS outline, ST_X(ST_Centroid(drawn)) AS x, -ST_Y(ST_Centroid(drawn)) AS y,
           (SELECT count(*) FROM ideas WHERE district_id = districts.id) AS ideas
    FROM districts, ST_TransScale(area, -%(west)s, -%(north)s, %(scale_x)s, %(scale_y)s) AS drawn
    ORDER BY id
"""
IDEAS = """
    SELECT theme, text, districts.name AS district, ST_X(drawn) AS x, -ST_Y(drawn) AS y,
           (SELECT count(*) - 1 FROM ideas AS other
            WHERE ST_DWithin(other.place::geography, latest.place::geography, 500)) AS nearby
    FROM (SELECT * FROM ideas ORDER BY id DESC LIMIT 50) AS latest
         JOIN districts ON districts.id = district_id,
         ST_TransScale(place, -%(west)s, -%(north)s, %(scale_x)s, %(scale_y)s) AS drawn
    ORDER BY latest.id DESC
"""
ADD_IDEA = """
    INSERT INTO ideas (district_id, place, theme, text, full_name, email)
    SELECT id, place, %(theme)s, %(text)s, %(full_name)s, %(email)s
    FROM districts, ST_Point(%(longitude)s, %(latitude)s, 4326) AS place
    WHERE ST_Covers(area, place)
    LIMIT 1
"""
# Names and e-mail addresses are never published.
FEATURES = """
    SELECT 'Feature' AS type, ST_AsGeoJSON(place)::json AS geometry, json_build_object('theme', theme, 'text', text) AS properties
    FROM ideas ORDER BY id
"""

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 16 * 1024


def connect() -> psycopg.Connection[DictRow]:
    """Each request has its own connection, so a failover leaves no broken one behind."""
    return psycopg.connect(os.environ["DATABASE_URL"], row_factory=dict_row, connect_timeout=15)


def text_field(name: str, length_max: int) -> str:
    value = request.form.get(name, "").strip()
    if not 0 < len(value) <= length_max or "\0" in value:
        abort(400, f"The field {name} needs 1 to {length_max} characters.")
    return value


def degrees(name: str) -> float:
    value = request.form.get(name, type=float)
    if value is None or not -180 <= value <= 180:
        abort(400, f"The field {name} needs a number of degrees.")
    return value


@app.get("/")
def index() -> str:
    with connect() as db:
        districts = db.execute(DISTRICTS, VIEW).fetchall()
        ideas = db.execute(IDEAS, VIEW).fetchall()
    return render_template("index.html", districts=districts, ideas=ideas, themes=THEMES, view=VIEW)


@app.post("/ideas")
def add_idea() -> Response:
    idea: dict[str, Any] = {
        "theme": request.form.get("theme"),
        "text": text_field("text", 500),
        "full_name": text_field("full_name", 100),
        "email": text_field("email", 100),
        "longitude": degrees("longitude"),
        "latitude": degrees("latitude"),
    }
    if idea["theme"] not in THEMES:
        abort(400, "Choose one of the themes.")
    with connect() as db:
        if db.execute(ADD_IDEA, idea).rowcount == 0:
            abort(400, "That place is outside the municipality.")
    return redirect("/", 303)


@app.get("/ideas.geojson")
def export() -> Response:
    with connect() as db:
        return jsonify(type="FeatureCollection", features=db.execute(FEATURES).fetchall())
