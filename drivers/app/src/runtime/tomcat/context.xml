<Context>
  <Valve className="org.apache.catalina.valves.HealthCheckValve" path="READY_PATH" />
</Context>
