package planning;

import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A parcel's sheet, and the public's comments on it. */
public final class Viewer extends HttpServlet {
    private static final long serialVersionUID = 1;
    private static final Pattern PLACEHOLDER = Pattern.compile("\\$\\{(\\w+)}");
    /** The parcel with that number, or else the one nearest to a point. */
    private static final String PARCEL = """
        SELECT id, zones.name AS zone, floors, round(ST_Area(area)) AS area,
               (SELECT count(*) - 1 FROM parcels AS other WHERE ST_DWithin(other.area, parcels.area, 1)) AS neighbours
        FROM parcels JOIN zones ON code = zone
        ORDER BY id = ? DESC, area <-> ST_Point(?, ?, 25830) LIMIT 1""";
    private static final String EXPORT = """
        SELECT coalesce(json_agg(json_build_object('parcel', parcel_id, 'text', text) ORDER BY id), '[]') AS json FROM comments""";

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response) throws IOException, ServletException {
        try {
            switch (request.getServletPath()) {
                case "/health" -> send(response, "text/plain", "ok");
                case "/comments" -> send(response, "application/json", Database.query(EXPORT).get(0).get("json"));
                default -> send(response, "text/html", page(request));
            }
        } catch (SQLException error) {
            throw new ServletException(error);
        }
    }

    @Override
    protected void doPost(HttpServletRequest request, HttpServletResponse response) throws IOException, ServletException {
        int parcel = number(request, "parcel", 0);
        String text = request.getParameter("text");
        String insert = "INSERT INTO comments (parcel_id, text) SELECT id, ? FROM parcels WHERE id = ? RETURNING id";
        boolean isValid = text != null && !text.isBlank() && text.length() <= 500 && text.indexOf(0) < 0;
        try {
            if (!isValid || Database.query(insert, text.strip(), parcel).isEmpty()) {
                response.sendError(HttpServletResponse.SC_BAD_REQUEST, "A comment needs a parcel, and at most 500 characters.");
                return;
            }
        } catch (SQLException error) {
            throw new ServletException(error);
        }
        response.setStatus(HttpServletResponse.SC_SEE_OTHER);
        response.setHeader("Location", "/?parcel=" + parcel);
    }

    private String page(HttpServletRequest request) throws IOException, SQLException {
        List<Map<String, String>> found =
            Database.query(PARCEL, number(request, "parcel", 0), number(request, "x", 300), number(request, "y", 300));
        Map<String, String> html = new HashMap<>();
        found.get(0).forEach((name, value) -> html.put(name, escape(value)));

        StringBuilder legend = new StringBuilder();
        for (Map<String, String> zone : Database.query("SELECT name, colour FROM zones ORDER BY name")) {
            legend.append("<span class=\"swatch\" style=\"background: %s\"></span> %s".formatted(
                escape(zone.get("colour")), escape(zone.get("name"))));
        }
        html.put("legend", legend.toString());

        StringBuilder comments = new StringBuilder();
        String latest = "SELECT text FROM comments WHERE parcel_id = ? ORDER BY id DESC LIMIT 5";
        for (Map<String, String> comment : Database.query(latest, Integer.valueOf(html.get("id")))) {
            comments.append("<p class=\"card\">").append(escape(comment.get("text"))).append("</p>");
        }
        html.put("comments", comments.toString());

        try (InputStream file = getServletContext().getResourceAsStream("/WEB-INF/page.html")) {
            String template = new String(file.readAllBytes(), StandardCharsets.UTF_8);
            return PLACEHOLDER.matcher(template).replaceAll(match -> Matcher.quoteReplacement(html.get(match.group(1))));
        }
    }

    static int number(HttpServletRequest request, String name, int otherwise) {
        String value = request.getParameter(name);
        return value != null && value.matches("[0-9]{1,9}") ? Integer.parseInt(value) : otherwise;
    }

    private static String escape(String text) {
        return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace("\"", "&quot;");
    }

    private static void send(HttpServletResponse response, String type, String body) throws IOException {
        response.setContentType(type);
        response.getWriter().write(body);
    }
}
