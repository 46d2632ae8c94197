<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Only names the libraries that `tests/all.sh` fetches for SocketIoBytes.java. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>exosphere</groupId>
  <artifactId>test-clients</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>io.socket</groupId>
      <artifactId>socket.io-client</artifactId>
      <version>2.1.2</version>
    </dependency>
  </dependencies>
</project>
