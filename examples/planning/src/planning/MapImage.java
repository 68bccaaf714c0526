package planning;

import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Map;

/** Draws the plan with MapServer, a native CGI program that reads the parcels from PostGIS. */
public final class MapImage extends HttpServlet {
    private static final long serialVersionUID = 1;
    private static final String MAPSERVER = "/usr/bin/mapserv";
    private static final String PNG_HEADER = "Content-Type: image/png\r\n\r\n";

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response) throws IOException {
        ProcessBuilder command = new ProcessBuilder(MAPSERVER).redirectError(ProcessBuilder.Redirect.INHERIT);
        Map<String, String> environment = command.environment();
        environment.put("MAPSERVER_CONFIG_FILE", getServletContext().getRealPath("/WEB-INF/mapserver.conf"));
        environment.put("MS_MAPFILE", getServletContext().getRealPath("/WEB-INF/plan.map"));
        environment.put("REQUEST_METHOD", "GET");
        // Only a number of the visitor's reaches the map server.
        environment.put("QUERY_STRING", "mode=map&parcel=" + Viewer.number(request, "parcel", 0));

        Process process = command.start();
        byte[] output;
        try {
            output = process.getInputStream().readAllBytes();
        } finally {
            process.destroy();
        }
        String text = new String(output, StandardCharsets.ISO_8859_1);
        if (!text.startsWith(PNG_HEADER)) {
            log("MapServer drew no map: " + text);
            response.sendError(HttpServletResponse.SC_BAD_GATEWAY);
            return;
        }
        response.setContentType("image/png");
        response.getOutputStream().write(output, PNG_HEADER.length(), output.length - PNG_HEADER.length());
    }
}
