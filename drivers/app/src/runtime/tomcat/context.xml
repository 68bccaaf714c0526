<Context>
  <!-- Shared directories are links. -->
  <Resources allowLinking="true" />
  <Valve className="org.apache.catalina.valves.HealthCheckValve" path="READY_PATH" />
</Context>
