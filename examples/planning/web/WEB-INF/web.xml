<?xml version="1.0" encoding="UTF-8"?>
<web-app xmlns="https://jakarta.ee/xml/ns/jakartaee" version="6.0" metadata-complete="true">
  <absolute-ordering/>
  <request-character-encoding>UTF-8</request-character-encoding>
  <response-character-encoding>UTF-8</response-character-encoding>

  <servlet>
    <servlet-name>viewer</servlet-name>
    <servlet-class>planning.Viewer</servlet-class>
  </servlet>
  <servlet-mapping>
    <servlet-name>viewer</servlet-name>
    <url-pattern></url-pattern>
    <url-pattern>/comments</url-pattern>
    <url-pattern>/health</url-pattern>
  </servlet-mapping>

  <servlet>
    <servlet-name>map</servlet-name>
    <servlet-class>planning.MapImage</servlet-class>
  </servlet>
  <servlet-mapping>
    <servlet-name>map</servlet-name>
    <url-pattern>/map.png</url-pattern>
  </servlet-mapping>
</web-app>
