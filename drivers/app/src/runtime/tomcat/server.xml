<Server port="-1">
  <Service name="Catalina">
    <Connector port="${scp.port}" throwOnFailure="true" minSpareThreads="4" connectionTimeout="60000"
               maxHttpRequestHeaderSize="32768" relaxedQueryChars="[]|{}^" />
    <Engine name="Catalina" defaultHost="localhost">
      <!-- Only the router, which connects through loopback, can say who the client is. -->
      <Valve className="org.apache.catalina.valves.RemoteIpValve" internalProxies="127\.0\.0\.1"
             protocolHeader="X-Forwarded-Proto" portHeader="X-Forwarded-Port" />
      <Host name="localhost" appBase="webapps" legacyAppBase="webapps-javaee" autoDeploy="false">
        <Valve className="org.apache.catalina.valves.ErrorReportValve" showReport="false" showServerInfo="false" />
      </Host>
    </Engine>
  </Service>
</Server>
