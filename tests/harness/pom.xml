<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars that install.sh copies: one profile for each release of Apache ZooKeeper. Nothing is built. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ringkeeper</groupId>
  <artifactId>peers</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>${zookeeper.version}</version>
      <exclusions>
        <!-- All releases log through slf4j-simple, and use the TLS of the JDK. -->
        <exclusion><groupId>ch.qos.logback</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>log4j</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>org.slf4j</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>io.netty</groupId><artifactId>netty-tcnative-boringssl-static</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-api</artifactId><version>2.0.17</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.17</version></dependency>
    <!-- Apache's tarball has the following jars, but its POM leaves them to the user. -->
    <dependency><groupId>commons-cli</groupId><artifactId>commons-cli</artifactId><version>1.5.0</version></dependency>
    <dependency>
      <groupId>io.dropwizard.metrics</groupId><artifactId>metrics-core</artifactId><version>4.2.30</version>
    </dependency>
    <dependency>
      <groupId>org.xerial.snappy</groupId><artifactId>snappy-java</artifactId><version>1.1.10.5</version>
    </dependency>
  </dependencies>

  <profiles>
    <profile>
      <id>3.4</id>
      <properties><zookeeper.version>3.4.14</zookeeper.version></properties>
      <dependencies>
        <!-- This server loads classes of log4j 1.2, even if it logs elsewhere. -->
        <dependency>
          <groupId>ch.qos.reload4j</groupId><artifactId>reload4j</artifactId><version>1.2.25</version>
        </dependency>
      </dependencies>
    </profile>
    <profile><id>3.5</id><properties><zookeeper.version>3.5.10</zookeeper.version></properties></profile>
    <profile><id>3.6</id><properties><zookeeper.version>3.6.4</zookeeper.version></properties></profile>
    <profile><id>3.7</id><properties><zookeeper.version>3.7.2</zookeeper.version></properties></profile>
    <profile>
      <id>3.9</id>
      <properties><zookeeper.version>3.9.6</zookeeper.version></properties>
      <dependencies>
        <dependency>
          <groupId>org.apache.curator</groupId><artifactId>curator-recipes</artifactId><version>5.9.0</version>
        </dependency>
        <!-- For the AdminServer. -->
        <dependency>
          <groupId>org.eclipse.jetty</groupId><artifactId>jetty-servlet</artifactId><version>9.4.58.v20250814</version>
        </dependency>
        <dependency>
          <groupId>com.fasterxml.jackson.core</groupId><artifactId>jackson-databind</artifactId><version>2.15.2</version>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>3.10</id>
      <properties><zookeeper.version>3.10.0</zookeeper.version></properties>
      <dependencies>
        <!-- For TLS. It is optional since this release. -->
        <dependency>
          <groupId>io.netty</groupId><artifactId>netty-handler</artifactId><version>4.1.138.Final</version>
        </dependency>
        <dependency>
          <groupId>io.netty</groupId><artifactId>netty-transport-native-epoll</artifactId>
          <version>4.1.138.Final</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
